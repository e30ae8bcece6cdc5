"""The state of a running node and its peers, for metrics, health checks and the placement service.

This module reads the driver, the transport and the shards, and transfers leaderships on request. Sharing one
source keeps `node list`, /metrics and /readyz consistent.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from holdfast._shared import system
from holdfast._shared.floor import LEVEL_MIN
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.text import size_text
from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.errors import RaftError
from holdfast_raft.node.driver import Driver
from holdfast_raft.node.idle_cache import IdleCache
from holdfast_raft.status import Role
from holdfast_raft.transport.handshake_codec import Hello

from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.identity import Certificate
from holdfast_node.backup.times import BackupTimes
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.policy import Role as MirrorRole
from holdfast_node.cache.results import QueueStats
from holdfast_node.cache.state import State
from holdfast_node.config import Config
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.jobs.listing import job_samples
from holdfast_node.monitoring import memory
from holdfast_node.monitoring.health import NodeCondition, ReplicaCondition
from holdfast_node.monitoring.leftovers import Leftovers
from holdfast_node.monitoring.other_cluster import OtherCluster
from holdfast_node.monitoring.starvation import Starvation
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.server import Server
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.node import NodeCore
from holdfast_node.node.replica import is_catching_up
from holdfast_node.placement.node_messages import DiskReport, NodeMetadata
from holdfast_node.placement.replica import PlacementReplica
from holdfast_node.process.start_progress import REPORT_EVERY_S, StartProgress
from holdfast_node.quotas.tenants.tenants import Tenants
from holdfast_node.rpc.placement.node_view import NodeView
from holdfast_node.shard.errors import from_raft
from holdfast_node.shard.group_clock import median
from holdfast_node.shard.shard import ShardStats
from holdfast_node.status.differences import Differences
from holdfast_node.status.events.event_store import EventStore, NodeRuns
from holdfast_node.status.events.recorder import Recorder
from holdfast_node.status.session_tables import session_table_problems
from holdfast_node.status.upkeep import shard_clock_problems

log = logging.getLogger(__name__)

DISK_SHARE_MAX = 0.8
"""The share of the disk that keys and WAL may need before the node warns."""
CONNECTIONS_SHARE_MAX = 0.8
"""The share of the connection limit above which the node warns.

It is lower than the share at which the device port starts to refuse connections.
"""
INSECURE = "insecure: this node accepts plaintext from other machines"
OPEN = (
    "insecure: anyone who reaches this node can read and change everything, because access control is"
    " disabled and it does not require a client certificate. Run `holdfast auth enable`, or set"
    " tls.require_client_cert = true"
)
OPEN_RECOVERY = (
    "a recovery is unfinished, and the replicas that it has closed wait: run `holdfast recover plan`"
)
OPEN_METRICS = "open_metrics: anyone can read /metrics until you run `holdfast auth enable`"


class Peers(Protocol):
    """The transport's interface for querying a peer's connection, last hello and certificate."""

    def is_connected(self, peer: int) -> bool: ...
    def last_hello(self, peer: int) -> Hello | None: ...
    def last_certificate(self, peer: int) -> Certificate | None: ...


class NodeStats:
    """The node's status, as `metrics.GaugeSource` and `placement_service.Cluster` expose it."""

    def __init__(
        self,
        config: Config,
        version: str,
        driver: Driver,
        peers: Peers,
        core: NodeCore,
        tls: NodeCertificates | None,
        authorizer: Authorizer,
        directory: DataDirectory,
        tenants: Tenants,
        event_store: EventStore,
        root: Path,
        server: Server,
    ) -> None:
        """Connects the sources of the stats. `root` is the folder that contains `proc` and `sys`."""
        self._root = root
        self._server = server
        self._leftovers = Leftovers(config.data_dir)
        self.recorder: Recorder | None = None  # set once the replicas are open
        self._tenants, self._event_store = tenants, event_store
        self._directory = directory
        self.backups = BackupTimes(directory)
        self._tls = tls
        self._authorizer = authorizer
        self._is_plain, self._admits_strangers = (
            bool(config.exposed()),
            config.allows_remote_without_certificate,
        )
        self._config = config
        self._version = version
        self._driver = driver
        self._peers = peers
        self._core = core
        self._replica_conditions = IdleCache(self._condition_of)
        self.differences = Differences(directory)
        self.other_cluster = OtherCluster(config.cluster_id, driver.clock.monotonic)
        self.starvation = Starvation(driver.clock.monotonic, system.process_cpu)
        self.closing = False
        self._logged: list[str] = []
        self._had_permissions = authorizer.enabled
        authorizer.listeners.add(self._log_exposures)
        self._log_exposures()

    @property
    def _is_insecure(self) -> bool:
        return self._is_plain or (self._admits_strangers and self._authorizer.is_off)

    def _exposures(self) -> list[str]:
        """Returns warnings about what unauthenticated callers can currently do on this node."""
        warnings = [INSECURE if self._is_plain else OPEN] if self._is_insecure else []
        return (
            [OPEN_METRICS]
            if self._authorizer.is_off and not (warnings or self._config.open_metrics)
            else warnings
        )

    def _log_exposures(self) -> None:
        """Logs a warning when access control is disabled, or when a new exposure begins."""
        if self._had_permissions and not self._authorizer.enabled:
            log.warning(
                "access.off: access control was disabled; every client that can connect may do everything"
            )
        before, self._logged, self._had_permissions = (
            self._logged,
            self._exposures(),
            self._authorizer.enabled,
        )
        for text in self._logged:
            if text not in before:
                log.warning("node.%s", text)

    # ---- placement_service.Cluster ------------------------------------------------------

    def nodes(self) -> Sequence[NodeView]:
        offsets = self._clock_offsets()
        return [
            self._own(entry, offsets) if entry.id == self._config.node else self._other(entry, offsets)
            for entry in self._core.addresses.nodes()
        ]

    def problems(self) -> Sequence[str]:
        return [*self.other_cluster.problems(), *self.differences.problems(), *self._open_recovery()]

    def _open_recovery(self) -> list[str]:
        """Returns a warning if a recovery is unfinished.

        The replicas that it has closed appear in no report, so their shards would otherwise look healthy.
        """
        return [] if self._core.agent.obeys else [OPEN_RECOVERY]

    def own_problems(self) -> Mapping[str, str]:
        by_kind = {"disk-full": self._disk_shortages(), **self._warnings()}
        by_kind["disk-fault"] = [self._driver.disk.fault] if self._driver.disk.fault else []
        by_kind["link-broken"] = self._broken_links()
        by_kind["node-starved"] = self.starvation.problems()
        by_kind["node-crashing"] = self._event_store.problems()
        by_kind["connections-high"] = self._connection_warnings()
        by_kind["client-certificate"] = self._server.expiring_clients.problems(system.wall())
        by_kind["leftover-data"] = self._leftovers.problems(may_use_disk=not self._driver.disk.is_lagging)
        by_kind["shard-clock"] = shard_clock_problems(self._core.routing.local_shards())
        by_kind["index-missing"] = self._core.indexes.problems()
        by_kind |= session_table_problems(self._config.node, self._core.routing.local_shards())
        return {kind: "; ".join(texts) for kind, texts in by_kind.items() if texts}

    def _connection_warnings(self) -> list[str]:
        used, limit = self._server.connection_usage()
        if used <= CONNECTIONS_SHARE_MAX * limit:
            return []
        return [f"node {self._config.node} uses {used} of at most {limit} connections"]

    def _broken_links(self) -> list[str]:
        if not self._driver.handover.has_broken_link:
            return []
        others = self._core.addresses.peers_of(self._config.node)
        missing = [f"{n} ({others[n]})" for n in sorted(others) if n not in self._driver.peers.reached]
        return [
            f"node {self._config.node} reaches fewer nodes than others do. It misses {', '.join(missing)}"
        ]

    def disk_free_bytes(self) -> int | None:
        try:  # on a lagging disk, this query might hang too
            return None if self._driver.disk.is_lagging else self._driver.store.disk.free_bytes()
        except OSError:
            return None

    def runs(self) -> NodeRuns:
        return self._event_store.runs()

    def backup_ms(self) -> int:
        return 1000 * self.backups.whole

    def _warnings(self) -> dict[str, list[str]]:
        """Returns the node's warnings, keyed by the kinds in holdfast/_shared/status/advice.py."""
        return {
            "insecure": self._exposures(),
            "certificate": self._tls.warnings() if self._tls else [],
            "access": self._authorizer.warnings(),
            "disk-low": self._disk_warnings(),
        }

    def _disk_shortages(self) -> list[str]:
        """Returns why the disk makes this node refuse writes, if it does.

        A node that merely has no space for more keys is still ready.
        """
        disk = self._core.agent.memory.disk
        if self._driver.disk_capacity.is_full:
            return [self._driver.disk_shortage()]
        is_full = disk is not None and (disk.is_full or disk.is_out)
        return [self._disk_text("has no disk space for more keys", disk)] if disk and is_full else []

    def _disk_warnings(self) -> list[str]:
        disk = self._core.agent.memory.disk
        if disk is None or disk.needed_bytes <= DISK_SHARE_MAX * disk.limit_bytes or self._disk_shortages():
            return []
        return [self._disk_text("has little disk space", disk)]

    def _disk_text(self, state: str, disk: DiskReport) -> str:
        needs = f"its snapshots and its WAL need {size_text(disk.needed_bytes)} in {self._config.data_dir}"
        return f"node {self._config.node} {state}: {needs}, and it has {size_text(disk.limit_bytes)}"

    def _memory_warnings(self) -> list[str]:
        own = self._core.agent.memory
        return [own.shortage(self._config.node)] if own.is_full else []

    def _own(self, entry: NodeMetadata, offsets: Mapping[int, int]) -> NodeView:
        config = self._config
        return NodeView(
            id=config.node,
            address=entry.address,
            http=config.advertised_http,
            zone=config.zone,
            is_up=True,
            pid=system.process_id(),
            version=self._version,
            clock_offset_ms=offsets[config.node],
            program_level=LEVEL_MAX,
            tls=config.tls_mode,
            insecure=self._is_insecure,
            keys=self._tls.own.keys if self._tls else (),
            admits_strangers=self._admits_strangers,
        )

    def _other(self, entry: NodeMetadata, offsets: Mapping[int, int]) -> NodeView:
        node = entry.id
        hello, certificate = self._peers.last_hello(node), self._peers.last_certificate(node)
        is_up = self._peers.is_connected(node)
        return NodeView(
            id=node,
            address=entry.address,
            http=hello.http if hello is not None else entry.http,
            zone=hello.zone if hello is not None else entry.zone,
            is_up=is_up,
            pid=hello.pid if hello is not None and is_up else 0,
            version=hello.version if hello is not None else "",
            clock_offset_ms=offsets.get(node, 0),
            program_level=hello.program_level if hello is not None else None,
            tls=(hello.tls or "off") if hello is not None else "",
            insecure=hello is not None
            and (hello.insecure or (hello.admits_strangers and self._authorizer.is_off)),
            keys=certificate.keys if certificate else (),
            admits_strangers=hello is not None and hello.admits_strangers,
        )

    async def transfer(self, group: int, to_node: int | None, timeout_s: float) -> int:
        future: asyncio.Future[int | RaftError] = asyncio.get_running_loop().create_future()

        def done(outcome: int | RaftError) -> None:
            if not future.done():
                future.set_result(outcome)

        moving = self._driver.groups[group]
        # A map entry for the error. The placement group is in no map, and the shard may be removed in the
        # meantime.
        entry = MapEntry(
            "", KeyRange(b"", b""), group, 0, self._core.addresses.replicas_of(moving.members), 0
        )
        moving.transfer(to_node, self._driver.clock.monotonic() + timeout_s, done)
        outcome = await future
        if isinstance(outcome, RaftError):
            raise from_raft(outcome, entry)
        return outcome

    async def give_up_leaderships(self, timeout_s: float) -> None:
        """Transfers every leadership to its most up-to-date follower, where that is possible."""
        led = [group.id for group in self._driver.groups.values() if group.is_leader]
        moves = [self.transfer(group, None, timeout_s) for group in led]
        for outcome in await asyncio.gather(*moves, return_exceptions=True):
            if isinstance(outcome, BaseException) and not isinstance(outcome, HoldfastError):
                raise outcome

    # ---- health -------------------------------------------------------------------------

    def health(self) -> NodeCondition:
        """Collects the input for the health checks."""
        driver = self._driver
        known = self._replica_conditions.values(driver.groups, driver.idle_periods(driver.timing.timeout_max))
        return NodeCondition(
            tuple(filter(None, known)),
            self._clock_offsets()[self._config.node],
            self._driver.disk_is_full(),
            self.closing,
            self._is_in_cluster(),
            self._driver.disk_shortage(),
            (
                *(text for texts in self._warnings().values() for text in texts),
                *self.other_cluster.problems(),
                *self._open_recovery(),
                *self._memory_warnings(),
                *(() if driver.disk_capacity.is_full else self._disk_shortages()),
            ),
            knows_permissions=self._authorizer.is_known.is_set(),
            doubts_permissions=self._authorizer.awaits_leader,
            disk_fault=driver.disk.fault,
            is_migrating=self._directory.active_level < LEVEL_MIN,
        )

    def _condition_of(self, number: int) -> ReplicaCondition | None:
        group = self._driver.groups[number]
        if self._has_ended(number):
            return None
        is_placement = isinstance(self._core.local_replicas.replicas.get(number), PlacementReplica)
        return ReplicaCondition(
            number, group.has_quorum(), group.stopped, is_catching_up(group), is_placement
        )

    def _is_in_cluster(self) -> bool:
        """Returns whether the node has metadata and is connected to a majority of the placement group."""
        return self._core.epoch > 0 and 2 * self._placement_connected() > len(self._core.addresses.placement)

    def _short_of_replicas(self) -> int:
        core = self._core
        members = {node.id for node in core.addresses.nodes()}
        wanted = {name: space.replicas for name, space in core.namespaces.items()}
        return sum(
            sum(replica.node in members for replica in shard.replicas) < wanted.get(shard.namespace, 0)
            for shard in core.routing.map.shards
        )

    def _placement_connected(self) -> int:
        core = self._core
        return sum(node == core.node or self._peers.is_connected(node) for node in core.addresses.placement)

    def _placement_has_quorum(self) -> bool:
        """Returns whether the placement group has a quorum.

        A node without a replica of that group infers it from the responses to its access table polls.
        """
        core = self._core
        if (group := self._driver.groups.get(core.addresses.placement_group)) is not None:
            return group.has_quorum()
        return self._authorizer.hears_leader

    async def caught_up(self, progress: StartProgress) -> None:
        """Waits until every replica has applied the entries known to be committed at its start.

        The loop keeps running: it answers probes, votes and handles signals.
        """
        behind = [g for g in self._driver.groups.values() if g.applied_index < g.commit_index]
        waits = []
        for group in behind:
            waits.append(asyncio.get_running_loop().create_future())
            group.wait_applied(group.commit_index, float("inf"), waits[-1].set_result)
        spans = [(group, group.applied_index, group.commit_index) for group in behind]
        replayed = asyncio.gather(*waits)
        while not replayed.done():
            await asyncio.wait([replayed], timeout=REPORT_EVERY_S)
            done = sum(min(group.applied_index, last) - first for group, first, last in spans)
            progress.report("log", done, sum(last - first for _, first, last in spans))

    def _has_ended(self, group: int) -> bool:
        """Returns whether the local replica is sealed, meaning that successor shards replace it."""
        replica = self._core.local_replicas.replicas.get(group)
        return replica is not None and replica.state.sealed is not None

    def _clock_offsets(self) -> dict[int, int]:
        """Returns how many ms each node's wall clock is ahead of the median."""
        walls = self._driver.wall_offsets_ms()
        middle = median(list(walls.values()))
        return {node: round(wall_ms - middle) for node, wall_ms in walls.items()}

    # ---- metrics.GaugeSource ------------------------------------------------------------------

    def shard_stats(self) -> Iterable[tuple[int, Mapping[str, float | None]]]:
        for shard in self._core.routing.local_shards():
            if shard.entry.group in self._driver.groups:  # it may be removed while the page is made
                yield shard.entry.group, _stats(shard.stats())

    def node_stats(self) -> Mapping[str, float]:
        stats = {
            "wal_disk_full": float(bool(self._disk_shortages())),
            "disk_fault": float(bool(self._driver.disk.fault)),
            "backup_timestamp_seconds": self.backups.whole,
            "backup_partial_timestamp_seconds": self.backups.partial,
            "placement_leading": float(self._core.controller is not None and self._core.controller.leads),
            "placement_quorum": float(self._placement_has_quorum()),
            "placement_replicas": len(self._core.addresses.placement),
            "placement_replicas_connected": self._placement_connected(),
            "shards_short_of_replicas": self._short_of_replicas(),
            "replicas_stopped": sum(bool(group.stopped) for group in self._driver.groups.values()),
            "feature_level": self._core.level,
            "other_cluster_nodes": len(self.other_cluster.addresses()),
            "insecure": float(self._is_insecure),
            "auth_stale": float(self._authorizer.is_stale),
            **self._event_store.stats(),
        }
        stats["connections"], stats["connections_limit"] = self._server.connection_usage()
        if (free_bytes := self.disk_free_bytes()) is not None:
            stats["disk_free_bytes"] = free_bytes
        offsets = self._clock_offsets()
        if len(offsets) > 1 or not self._core.addresses.peers_of(self._config.node):
            stats["clock_offset_seconds"] = offsets[self._config.node] / 1000
        if self._authorizer.enabled or self._authorizer.is_off:
            stats["auth_enabled"] = float(self._authorizer.enabled)
        if use := memory.nearest_limit(self._root, setting_bytes=self._config.memory_limit_bytes):
            stats["memory_used_bytes"], stats["memory_limit_bytes"] = use
            stats["memory_resident_bytes"] = memory.resident_bytes(self._root)
        if (own := self._core.agent.memory).limit_bytes:
            stats["memory_keys_bytes"], stats["memory_keys_limit_bytes"] = (
                own.keys_bytes,
                own.keys_bytes_max,
            )
            stats["memory_full"] = float(own.is_full)
        if (disk := own.disk) is not None:
            stats["disk_needed_bytes"], stats["disk_limit_bytes"] = disk.needed_bytes, disk.limit_bytes
        if self._tls is not None:
            stats["tls_expiry_timestamp_seconds"] = self._tls.valid_until
            stats["tls_reload_failed"] = float(bool(self._tls.reload_error))
        if self._authorizer.audit is not None:
            stats["audit_failing"] = float(bool(self._authorizer.audit.write_error))
            stats["audit_dropped_records"] = self._authorizer.audit.dropped
        return stats

    def labelled_stats(self) -> Iterable[tuple[str, tuple[int | str, ...], float]]:
        for node in self._core.addresses.peers_of(self._config.node):
            yield "peer_connected", (node,), float(self._peers.is_connected(node))
        yield from self.differences.samples()
        yield "build_info", (self._version,), 1
        yield "node_info", (self._config.node,), 1
        yield from (("node_cordoned", (node,), 1) for node in self._cordoned_nodes())
        for severity, at_s in self._tls.alert_times.items() if self._tls is not None else ():
            yield "tls_alert_timestamp_seconds", (severity,), at_s
        if self.recorder is not None:
            for kind, count in self.recorder.finding_counts.items():
                yield "findings", (kind,), count
        for of, at_s in self._authorizer.token_expiries().items() if self._authorizer.enabled else ():
            yield "token_expiry_timestamp_seconds", (of,), at_s
        yield from self._namespace_stats()
        yield from (("mirror_age_seconds", (name,), age_s) for name, age_s in self.mirror_ages().items())

    def _cordoned_nodes(self) -> list[int]:
        """Returns the cordoned nodes, or none if this node has no current view of the placement group."""
        if self._core.placement is None or not self._placement_has_quorum():
            return []
        now_ms = int(system.wall() * 1000)
        return [node.id for node in self._core.placement.state.nodes.values() if node.is_cordoned(now_ms)]

    def mirror_ages(self) -> dict[str, float]:
        """Returns each mirror's lag in seconds, over the shards that this node leads.

        The lag is infinite while a copy is incomplete.
        """
        ages_s: dict[str, float] = {}
        for shard in self._core.routing.local_shards():
            if shard.state.policy.mirror.is_copy and shard.is_leader and shard.moved is None:
                least, name = shard.state.mirrored.least(shard.entry.range), shard.entry.namespace
                age_s = float("inf") if least is None else (shard.latest_ms() - least.asked_ms) / 1000
                ages_s[name] = max(ages_s.get(name, 0.0), age_s)
        return ages_s

    def fenced_sources(self) -> set[str]:
        """Returns the namespaces in which a shard led here refuses writes because the mirror is silent."""
        return {
            shard.entry.namespace
            for shard in self._core.routing.local_shards()
            if shard.state.policy.mirror.role == MirrorRole.LEASED
            and shard.is_leader
            and shard.state.refuses_writes_at(shard.time_ms())
        }

    def _namespace_stats(self) -> Iterable[tuple[str, tuple[str, ...], float]]:
        """Yields the per-namespace metric samples.

        Only leaders count their content, so that the sum over all nodes includes each key once. Other nodes
        export no sample, because the sum would otherwise read 0 while no leader is left.
        """
        shard_counts = Counter(shard.namespace for shard in self._core.routing.map.shards)
        led: dict[str, list[State]] = {name: [] for name in self._core.namespaces}
        queues: dict[int, QueueStats] = {}
        for shard in self._core.routing.local_shards():
            if shard.is_leader and not self._has_ended(shard.entry.group) and shard.entry.namespace in led:
                led[shard.entry.namespace].append(shard.state)
                for each in shard.queue_stats():
                    queues[each.consumer] = each.plus(queues.get(each.consumer, QueueStats(0)))
        for state in led.get(JOBS_NAMESPACE, ()):
            yield from job_samples(state._space.pages)
        for name, space in sorted(self._core.namespaces.items()):
            yield "namespace_shards", (name,), shard_counts[name]
            yield "namespace_led_shards", (name,), len(led[name])
            yield "namespace_watches", (name,), self._tenants.watch_count(name)
            yield "namespace_evicts", (name,), float(space.eviction != Eviction.NOEVICT)
            limits = space.limits._asdict().items()
            yield from (("namespace_limit", (name, limit), value) for limit, value in limits if value)
            if (index := self._core.indexes.figures(name)) is not None:
                yield "namespace_index_bytes", (name,), index.memory_bytes
            if not led[name]:
                continue
            yield "namespace_keys", (name,), sum(state.key_count for state in led[name])
            yield "namespace_bytes", (name,), sum(state.byte_count for state in led[name])
            yield "namespace_kept_keys", (name,), sum(state.kept().keys for state in led[name])
            yield "namespace_kept_bytes", (name,), sum(state.kept().bytes for state in led[name])
            yield "namespace_memory_bytes", (name,), sum(state.sizes.memory_bytes for state in led[name])
            yield "namespace_budget_bytes", (name,), sum(state.policy.budget_bytes for state in led[name])
            for consumer in space.consumers:
                yield from _queue_samples((name, consumer.name), queues.get(consumer.id, QueueStats(0)))


def _queue_samples(
    labels: tuple[str, str], queue: QueueStats
) -> Iterable[tuple[str, tuple[str, ...], float]]:
    yield "queue_keys", labels, queue.keys
    yield "queue_bytes", labels, queue.bytes
    yield "queue_refused_keys", labels, queue.refused
    yield "queue_oldest_seconds", labels, queue.oldest_ms / 1000
    yield "queue_fullness", labels, queue.fullness
    yield "queue_uncopied_keys", labels, queue.uncopied_keys


def _stats(figures: ShardStats) -> dict[str, float | None]:
    status, stats, age_ms = figures.status, figures.stats, figures.staleness_ms
    lag = status.commit_index - status.applied_index  # without a leader, the commit index may be old
    return {
        "keys": stats["keys"],
        "bytes": stats["bytes"],
        "kept_bytes": figures.kept.bytes,
        "budget_bytes": figures.policy.limit.bytes or figures.policy.budget_bytes,
        "evicts": float(figures.policy.eviction != Eviction.NOEVICT),
        "revision": figures.revision,
        "hits": figures.hits,
        "misses": figures.misses,
        "evictions": stats["evicted_total"],
        "expiries": stats["expired_total"],
        "leading": float(status.role is Role.LEADER),
        "quorum": float(status.has_quorum),
        "term": status.term,
        "leader_changes": status.leader_changes,
        "commit_index": status.commit_index,
        "lag_entries": lag if lag or status.has_quorum else None,
        "staleness_seconds": None if age_ms is None else age_ms / 1000,
        "log_bytes": status.log_bytes,
    }
