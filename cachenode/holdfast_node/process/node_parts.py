"""The parts of a running node, connected to each other. server.py starts and stops them in order."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Mapping
from functools import partial

from holdfast._shared import host_port, system
from holdfast._shared.distribution import installed_version
from holdfast._shared.floor import LEVEL_MIN
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.election import Timing
from holdfast_raft.node.disk_supervisor import STALLED_AFTER
from holdfast_raft.node.driver import Driver
from holdfast_raft.platform.asyncio_runner import AsyncioRunner
from holdfast_raft.platform.disk import Disk
from holdfast_raft.snapshots.files import SnapshotStore
from holdfast_raft.transport.tcp import TcpTransport
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.wal import Wal

from holdfast_node import limits
from holdfast_node.access.audit import AuditLog
from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.identity import covers, host_of
from holdfast_node.backup.service import BackupService
from holdfast_node.cache.state import State
from holdfast_node.config import Config, peer_address, split_address
from holdfast_node.devices.guards import device_guards
from holdfast_node.devices.index.keeper import IndexKeeper
from holdfast_node.devices.same_settings import with_same_settings
from holdfast_node.devices.service import DevicesService
from holdfast_node.devices.stream_operations import StreamOperations
from holdfast_node.groups.service import GroupsService
from holdfast_node.jobs.guards import JobGuards, check_range
from holdfast_node.loading.service import LoadingService
from holdfast_node.mirror.service import MirrorsService
from holdfast_node.monitoring import disk_watch, health
from holdfast_node.monitoring.metrics import Metrics, Traffic
from holdfast_node.monitoring.spare_cpu import SpareCpu, machine_id
from holdfast_node.monitoring.stopped_replicas import StoppedReplicas
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.http import HttpServer
from holdfast_node.network.listener import PortInUseError
from holdfast_node.network.server import Server
from holdfast_node.node import addresses as address_book
from holdfast_node.node import initial_cluster
from holdfast_node.node.access_sync import AccessSync, stored_table
from holdfast_node.node.data_directory import (
    NODE,
    DataDirectory,
    DirectoryRefusedError,
    RemovedError,
    SecondProcessError,
)
from holdfast_node.node.load_stats import LoadStats
from holdfast_node.node.migration import PeerQuery
from holdfast_node.node.moved_nodes import AddressUpdates
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import node_messages
from holdfast_node.process.background import Background
from holdfast_node.process.buffer_shares import fit_buffers
from holdfast_node.process.caller_review import CallerReview
from holdfast_node.process.disk_keeper import DiskKeeper
from holdfast_node.process.identity import IdentityRules, own_hello
from holdfast_node.process.machine import Machine
from holdfast_node.process.memory_gauges import MemoryGauges
from holdfast_node.process.memory_keeper import MemoryKeeper
from holdfast_node.process.metadata_store import MetadataStore
from holdfast_node.process.namespace_updates import NamespaceUpdates
from holdfast_node.process.node_stats import NodeStats
from holdfast_node.process.probe_pages import probe_pages
from holdfast_node.process.repacking import Repacking
from holdfast_node.process.start_progress import StartProgress
from holdfast_node.queues.queues import Queues
from holdfast_node.queues.service import ChangesService
from holdfast_node.queues.waits import QueueWaits
from holdfast_node.quotas.memory import RESTORE_SHARE
from holdfast_node.recovery.service import RecoveryService
from holdfast_node.recovery.survivor import Survivor
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.reachability import Reachability
from holdfast_node.requests.stages import REPLICATE, Stages
from holdfast_node.rollouts.adoption import Adoption
from holdfast_node.rollouts.reviews import Reviews
from holdfast_node.rollouts.service import RolloutsService
from holdfast_node.rollouts.survey import ShardSurvey
from holdfast_node.rpc import convert, health_service, pages, reflection
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.guards import guarded
from holdfast_node.rpc.handlers import Handlers
from holdfast_node.rpc.placement.access_service import AccessService, AccessWriter
from holdfast_node.rpc.placement.leader import LeaderCalls
from holdfast_node.rpc.placement.service import PlacementService
from holdfast_node.rpc.watch_service import WatchService
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.watcher import WatchBudget
from holdfast_node.status.comparison import Comparison
from holdfast_node.status.cordons import Cordons
from holdfast_node.status.events.event_store import EventStore
from holdfast_node.status.events.recorder import Recorder
from holdfast_node.status.events.service import EventsService
from holdfast_node.status.gathering import Gatherer
from holdfast_node.status.service import ClusterService
from holdfast_node.status.slow_operations import TracingService
from holdfast_node.tables.service import TablesService
from holdfast_node.tracing import otlp
from holdfast_node.tracing.slow import SlowOperations
from holdfast_node.web.api import Api
from holdfast_node.web.site import Site

log = logging.getLogger(__name__)

AUDIT_S = 5.0
"""How long a shutdown waits for the last audit records."""
SILENT_TIMEOUTS = 2.5
"""The election timeouts without a heartbeat response after which a peer counts as disconnected."""
TRANSFER_S = 1.0
"""How long a shutdown waits for leadership transfers."""


class NodeParts:
    """Creates and connects the components of one node. `stack` closes them in reverse order."""

    _stopped_replica = ""  # the reason to shut down for one

    def __init__(
        self,
        config: Config,
        directory: DataDirectory,
        event_store: EventStore,
        stored: tuple[Disk, Wal, CommittedIndexes],
        http: HttpServer,
        tls: NodeCertificates | None,
        fatal: Callable[[BaseException], None],
        stack: contextlib.AsyncExitStack,
        stopping: asyncio.Event,
        machine: Machine,
    ) -> None:
        """Creates the parts, without sending any message yet.

        `fatal` is called when the disk has failed, and `stopping` is set when the node must exit (see
        `displaced`).
        """
        disk, wal, committed = stored
        self.config = config
        self.background = Background(stack, stopping)
        self._directory = directory
        self._event_store = event_store
        self._clock = event_store.clock
        self._wal = wal
        self._http = http
        self._tls = tls
        self._fatal = fatal
        self._stack = stack
        self._stopping = stopping
        self._machine = machine
        self._loop = asyncio.get_running_loop()
        self._stages = Stages()
        self._traffic = Traffic()
        self._is_open = False  # whether the gRPC port is open
        self._forwarder = machine.forwarder(tls)
        stack.push_async_callback(self._forwarder.close)
        self._identity = IdentityRules(config, directory, stopping, self._peer_moved)
        self._hello = own_hello(config, directory, self._clock.wall_ms(), self._forwarder.proof)
        self._transport = self._make_transport(directory)
        self._driver = self._make_driver(disk, committed)
        self._metadata_store = MetadataStore(config, directory, self._driver)
        self._stats = LoadStats(self._clock.monotonic, SpareCpu(machine.root).percent, system.process_cpu)
        self._budget = WatchBudget()
        saved_metadata, moves = address_book.load_metadata(directory, config)
        self._core = self._make_core(saved_metadata)
        self._core.indexes = self._indexes = IndexKeeper(self._core, ShardSurvey)
        self._core.agent.machine = machine_id(machine.root)
        self._open_authorizer()
        self._survivor = self._make_survivor()
        self._follow_moves(moves)
        self._context = self._make_context()
        self._server = Server(config, self._context, tls)
        self._node = self._make_stats()
        self._identity.connect(self._core, self._survivor, self._node.other_cluster)
        self._metrics = Metrics(self._traffic, self._node, machine.root)
        self._gateway = Gateway(self._context, self._forwarder)
        stack.push_async_callback(self._gateway.close)
        others = partial(self._core.addresses.peers_of, config.node)
        self._reachability = Reachability(self._context, self._gateway.links, self._driver.peers, others)
        self._cache = CacheService(self._context, self._gateway, self._forwarder)
        self._queue_waits = QueueWaits(self._context, self._forwarder)
        self._loading = LoadingService(self._context, self._gateway, self._queue_waits)
        stack.push_async_callback(self._loading.close)
        self._follow_callers()
        self._follow_namespaces()
        self._authorizer.listeners.add(self._cache.tell_stored)

    @property
    def displaced(self) -> DirectoryRefusedError | None:
        """Why this process may no longer act as its node."""
        return self._identity.displaced

    @property
    def restart_reason(self) -> str:
        """Why the node shuts down by itself, or an empty string."""
        return self.background.failure or self._stopped_replica

    def _make_core(self, saved_metadata: node_messages.ClusterMetadata | None) -> NodeCore:
        directory = self._directory
        # Random microseconds tell apart clusters of one name that a script starts together.
        new_incarnation = 1000 * self._clock.wall_ms() + directory.identity.incarnation // 2 % 1000
        # A directory from below the floor may have neither a first map nor a level that one can have now.
        first_level = max(directory.active_level, LEVEL_MIN)
        first_incarnation = directory.cluster_incarnation or new_incarnation
        return NodeCore(
            self,
            self.config.node,
            directory.identity.incarnation,
            self._driver,
            self._clock,
            initial_cluster.of_config(self.config, first_level, first_incarnation),
            saved_metadata=saved_metadata,
            stats=self._stats,
            levels=directory,
        )

    def _make_survivor(self) -> Survivor:
        return Survivor(
            self._core,
            self._authorizer,
            self._directory,
            self.config,
            lost_changed=self.peers_changed,
            switch=self._switch,
            strangers=self._transport.strangers,
        )

    def _follow_namespaces(self) -> None:
        """Subscribes to namespace changes, and connects the tenants' usage to the placement agent."""
        tenants = self._context.tenants
        agent = self._core.agent
        agent.usage = tenants.usage
        agent.apply_slices = tenants.apply_slices
        tenants.report_soon = agent.changed
        self._namespaces = NamespaceUpdates(self._core, self._context, self._cache)
        for follow in (self._namespaces.follow_namespaces, self._namespaces.follow_consumers):
            self._core.metadata_listeners.add(follow)
            follow()

    def _make_stats(self) -> NodeStats:
        return NodeStats(
            self.config,
            installed_version(),
            self._driver,
            self._transport,
            self._core,
            self._tls,
            self._authorizer,
            self._directory,
            self._context.tenants,
            self._event_store,
            self._machine.root,
            self._server,
        )

    def _make_context(self) -> NodeContext:
        own_peer_address = peer_address(self.config.advertise, self.config.advertised_peer_port)
        return NodeContext(
            cluster_id=self.config.cluster_id,
            node=self.config.node,
            joined_at=own_peer_address if self.config.join else "",
            routing=self._core.routing,
            traffic=self._traffic,
            stages=self._stages,
            now=self._clock.monotonic,
            wall_ms=self._clock.wall_ms,
            address_of=self._core.addresses.address,
            is_connected=self._hears,
            feature_level=self._directory.active_level,
            incarnation=self._directory.cluster_incarnation,
            authorizer=self._authorizer,
            slow=SlowOperations(self.config.slow_ms),
            tracer=otlp.tracer_of(self.config.cluster_id, self.config.node, self._stack),
        )

    def _hears(self, node: int) -> bool:
        driver = self._driver
        timeout_s = SILENT_TIMEOUTS * driver.timing.timeout_max
        return driver.is_connected(node) and driver.peers.silent_s(node) < timeout_s

    def _open_authorizer(self) -> None:
        """Loads the permissions, and starts the audit log. Raises DirectoryRefusedError."""
        audit = AuditLog(self.config.audit, self.config.node)
        writing = self.background.watch(self._loop.create_task(audit.run()))
        self._stack.push_async_callback(asyncio.wait, [writing], timeout=AUDIT_S)
        self._stack.callback(audit.close)
        self._authorizer = Authorizer(stored_table(self._directory), audit)
        self._access_sync = AccessSync(
            self._core, self._authorizer, self._directory, has_tls=self._tls is not None
        )
        self._authorizer.listeners.add(partial(self._identity.check_tls, self._authorizer))
        self._identity.check_tls(self._authorizer)
        if self.displaced is not None:
            raise self.displaced
        if not self.config.open_metrics:
            self._http.refusal = partial(pages.refusal, self._authorizer)

    def _follow_callers(self) -> None:
        self._callers = CallerReview(
            self._forwarder.proof,
            addresses=self._core.addresses,
            authorizer=self._authorizer,
            tls=self._tls,
            transport=self._transport,
            server=self._server,
        )
        self._context.is_node_proof = self._callers.is_node_proof
        self._authorizer.listeners.add(self._review_callers_soon)
        self._core.metadata_listeners.add(self._review_callers_soon)
        self._callers.review()

    def _review_callers_soon(self) -> None:
        """Schedules a recheck of open connections, deferred because the Raft driver may be running."""
        self._loop.call_soon(self.background.call, self._callers.review)

    def _follow_moves(self, moves: Mapping[int, address_book.Move]) -> None:
        """Applies changes of addresses since the last run, and subscribes to later ones."""
        self._core.addresses.correct(moves)
        self._core.addresses.serve_at(self.config.node, self.config.advertise)
        self._core.addresses.peer_ports.update((n.id, n.peer_port) for n in self.config.nodes if n.peer_port)
        self.peers_changed()
        self._address_updates = AddressUpdates(
            self.config,
            self._directory.identity.incarnation,
            self._core.addresses,
            self._forwarder,
            is_connected=self._driver.is_connected,
            moved=self._peer_moved,
        )

    def _make_driver(self, disk: Disk, committed: CommittedIndexes) -> Driver:
        store = SnapshotStore(disk)
        soon = partial(self._stages.soon, REPLICATE)
        runner = AsyncioRunner(self._loop, soon, self._machine.new_thread, self.background.call)
        self._directory_check = disk_watch.DirectoryCheck(self.config.data_dir, NODE)
        self._stack.callback(self._directory_check.close)
        self._stack.callback(self._close_threads, runner)
        driver = Driver(
            self.config.node,
            clock=self._clock,
            wal=self._wal,
            store=store,
            committed=committed,
            transport=self._transport,
            runner=runner,
            rng=random.Random(system.random_bytes(16)),
            fatal=self._fatal,
            timing=Timing(
                self.config.election_min_ms / 1000,
                self.config.election_max_ms / 1000,
                self.config.heartbeat_ms / 1000,
            ),
        )
        self._directory.hints.disk = driver.disk
        driver.on_sync = self._traffic.wal_sync_seconds.add
        driver.on_stall = self._record_stall
        self._stack.callback(driver.close)
        return driver

    def _record_stall(self, seconds: float) -> None:
        self._traffic.loop_stall_seconds.add(seconds)
        self._node.starvation.record_stall(seconds)

    def _close_threads(self, runner: AsyncioRunner) -> None:
        """Stops the disk threads with a timeout, so that a hung disk cannot block the exit."""
        fault = self._driver.disk.fault
        if not runner.close(TRANSFER_S if fault else STALLED_AFTER):
            self._fatal(TimeoutError(fault or f"a write has not ended within {STALLED_AFTER:g} s"))

    def _make_transport(self, directory: DataDirectory) -> TcpTransport:
        resolve = self._forwarder.lookups.addresses
        return TcpTransport(
            self._hello,
            directory,
            self._identity,
            loop=self._loop,
            clock=self._clock,
            tls=self._tls,
            resolve=resolve,
        )

    # ---- peers and replicas -----------------------------------------------------------

    def _peer_moved(self, node: int, address: str, peer_address: str = "") -> None:
        """Handles a new address of a peer, reported by the peer itself or by a node connected to it."""
        if self._core.addresses.move(node, address):
            log.info("node.peer_moved node=%d address=%s", node, address)
            self._core.update_addresses()
        self._core.addresses.set_peer_address(node, peer_address)
        self._reachability.mark_reachable(node)
        self.peers_changed()
        self._review_callers_soon()
        self._loop.call_soon(self.background.call, self._access_sync.peer_connected, node)

    def peers_changed(self) -> None:
        addresses = self._core.addresses.peer_addresses()
        recovery = self._survivor.latest()
        self._transport.set_peers({node: at for node, at in addresses.items() if node not in recovery.lost})
        self._transport.former_peers = set(recovery.lost_addresses)

    async def open_replicas(self, progress: StartProgress) -> None:
        """Opens the replicas in the WAL. On the first start, creates the initial replicas durably."""
        directory = self._directory
        wal = self._wal
        if directory.has_replicas:
            latest = filter(None, map(self._driver.store.latest, self._driver.known_groups()))
            chunk_count = sum(info.chunk_count for info in latest)
            for done, _ in enumerate(self._core.opening()):
                progress.report("snapshots", done, chunk_count)
                await asyncio.sleep(0)  # keep answering probes
            self._survivor.resume()
            return
        self._core.create_initial_replicas()
        job = wal.begin_sync()
        if job is not None:
            job.run()
            wal.end_sync(job)
        directory.replicas_made(wal.wal_id.hex())

    async def caught_up(self, progress: StartProgress) -> None:
        """Waits until the replicas have applied all entries that are known to be committed."""
        self._driver.is_starting = True  # clients could not reach it as a leader
        await self._node.caught_up(progress)
        self._driver.is_starting = False

    async def report_start(self) -> None:
        """Reports the progress of the start to systemd, until the node is serving."""
        condition, groups = self._node.health, self._driver.groups
        await self._machine.reporter.follow(condition, groups, lambda: self._is_open, self._stopping)

    def make_shard(self, core: NodeCore, entry: MapEntry, state: State | None) -> Shard:
        space = core.namespaces.get(entry.namespace)
        shard = Shard(
            entry,
            node=self.config.node,
            policy=core.policy_of(entry.namespace),
            clock=self._clock,
            encode_event=with_same_settings(convert.event_encoder(entry.units)),
            strict_ttl=space.strict_ttl if space is not None else False,
            watch_budget=self._budget,
            traffic=self._traffic.namespaces.of(entry.namespace),
            state=state,
            sealing=core.local_replicas.sealing,
            replicas_of=core.addresses.replicas_of,
        )
        return self._indexes.attach(shard)

    def save_metadata(self, metadata: node_messages.ClusterMetadata) -> None:
        self._context.set_cluster(self._core.level, metadata.incarnation)
        self._metadata_store.save(metadata, self._core.addresses)

    def _switch(self, incarnation: int) -> None:
        """Switches to the cluster incarnation of a recovery, and makes clients reconnect to learn it."""
        self._directory.record_cluster(self._core.level, incarnation)
        self._context.set_cluster(self._core.level, incarnation)
        self._cache.say_goodbye()

    # ---- ports ------------------------------------------------------------------------

    async def meet_peers(self, progress: StartProgress) -> None:
        """Connects to the other nodes, and starts the background tasks.

        Raises DirectoryRefusedError if this process may not act as its node, for example because another
        process has its identity.
        """
        holder = await self._transport.find_other_process(waits_for_all=self._directory.is_blank)
        if self.displaced is not None:
            raise self.displaced
        if holder:
            raise SecondProcessError(holder, self.config.advertise, self.config.data_dir)
        self._driver.on_data = partial(self.background.call, self._driver.on_data)
        await self._open_peer_port()
        self._http.allow_names(self._is_own_name)
        self._http.replace(probe_pages(self._metrics, self._node.health, lambda: self._is_open, progress))
        self._health = health.HealthReporter(self._node.health)
        background = [self._health.run(), self._address_updates.run(), self._reachability.run()]
        background += [self._access_sync.run(), self._access_sync.keep_stored(), self._watch_replicas()]
        background += [self._make_keeper().run(), self._namespaces.mark_counters()]
        background += [Repacking(self._core).run(), self._indexes.run()]
        resolve = self._forwarder.lookups.addresses
        query = PeerQuery(self.config, self._directory, self._hello, self._tls, resolve)
        background.append(query.ask_until_migrated())
        background += self._machine.chores(self.config.data_dir)
        background.append(disk_watch.watch_directory(self._directory_check, self._driver.disk, self._fatal))
        if self._tls is not None:
            background.append(self._tls.follow_files(self._transport.renew_links))
        self._recorder = Recorder(self._event_store, self._core, self._node.nodes, self._traffic.namespaces)
        self._node.recorder = self._recorder
        self.background.run(*background, self._recorder.run(self._stopping))
        self.background.watch(self._transport.start())
        self._core.start()
        self._driver.wake_soon()

    def _make_keeper(self) -> MemoryKeeper:
        gauges = MemoryGauges(self.config, self._machine.root, self._core.addresses)
        return MemoryKeeper(
            self._core,
            self._directory.hints,
            gauges.measure,
            partial(fit_buffers, self._context, self._server, self._budget),
            DiskKeeper(self._core, self._directory.hints, self._wal.options),
            gauges.resident_bytes,
            self._restore_share,
        )

    def _restore_share(self, namespace: str) -> float:
        restore = self._authorizer.restore
        if restore is None or namespace not in restore.staged:
            return 0
        return 1 if restore.whole_cluster else RESTORE_SHARE

    async def _watch_replicas(self) -> None:
        replicas = StoppedReplicas(
            self.config.node, self._driver.groups, self._driver.is_connected, self.config.data_dir
        )
        self._stopped_replica = await replicas.wait_for_restart(self._stopping)
        self._stopping.set()

    async def serve(self) -> None:
        """Opens the ports for clients. This is the last step, so every client that connects is served."""
        config = self.config
        context = self._context
        leader = LeaderCalls(context, self._core, self._forwarder)
        access = AccessWriter(leader, self._access_sync, self._node.nodes)
        devices = DevicesService(context, self._core, self._gateway, self._forwarder)
        queues = Queues(context, self._core, self._gateway)
        placement = PlacementService(context, self._node, self._core, self._forwarder, access)
        cordons = Cordons(context, placement, self._forwarder)
        recovery = RecoveryService(self._core, self._survivor, self._directory, self._forwarder)
        sources = context, self._core, placement, self._forwarder, devices.store, self._survivor
        gatherer = Gatherer(*sources)
        admin = placement.admin.handlers()
        events = EventsService(
            context, self._core, self._forwarder, self._event_store, admin["GetSuccessors"]
        )
        jobs = JobGuards(context, self._core, devices.store, admin["ListNamespaces"])
        tables = TablesService(context, self._core, leader, devices)
        context.range_guards += check_range, tables.notice_deletion
        create_namespace = partial(jobs.create, admin["CreateNamespace"])
        self._cache.attach_devices(StreamOperations(context, devices))
        rollouts = RolloutsService(context, self._core, devices.store, devices.group_store, create_namespace)
        self._core.leader_chores.append(Reviews(context, self._core, leader, devices).start_if_due)
        rollouts.add_steps_to(devices.writer)
        adoption = Adoption(context, self._core, leader, devices)
        for_devices = devices.methods()
        methods = [
            *for_devices,
            *devices.history_methods(self._cache.history),
            *ClusterService(context, gatherer, devices.store).methods(events),
            *rollouts.methods(),
            *GroupsService(context, rollouts).methods(),
            *devices.groups.methods(),
            *tables.methods(),
            *self._cache.methods(),
            *self._loading.methods(),
            *ChangesService(context, queues, self._queue_waits).methods(),
            *MirrorsService(context, self._core, self._gateway, access).methods(),
            *WatchService(context, self._forwarder).methods(),
            *placement.methods(),
            *cordons.methods(),
            *AccessService(context, access).methods(),
            *BackupService(context, self._core, access, self._node.backups, self._forwarder).methods(),
            *recovery.methods(),
            *TracingService(context, self._core, self._forwarder).methods(),
            *reflection.methods(),
        ]
        others = device_guards(self._core, devices.store), cordons.guards(), adoption.guards()
        methods = guarded(methods, jobs.guards(), tables.guards(), queues.guards(), *others)
        checks = health_service.methods(self._health, methods)
        main_handlers = Handlers(context, config, methods + checks, leader.check_majority)
        device_handlers = Handlers(context, config, for_devices + checks)
        api = Api(main_handlers)
        for part in (gatherer, events, devices, recovery, main_handlers, device_handlers, api, self._server):
            self._stack.push_async_callback(part.close)
        site = Site(config.web_mode, self._authorizer, self._is_own_name, api)
        self._server.open(main_handlers, device_handlers, partial(self._cache.stream, is_direct=True), site)
        self._server.share_while(lambda: bool(self._driver.groups) or bool(self._driver.peers.reached))
        if config.direct:
            host, port = host_port.split(config.advertise)
            context.direct_address = host_port.join(host, config.direct_port or port)
        # Closed before the gRPC server, so that peers do not wait for the remaining calls.
        self._stack.push_async_callback(self._transport.close)
        self._is_open = True
        self._event_store.serving()
        self.background.run(self._recorder.watch_findings(Gatherer(*sources).once, self._stopping))
        self._compare_replicas(placement)

    def _compare_replicas(self, placement: PlacementService) -> None:
        if interval_s := self.config.compare_interval_ms / 1000:
            comparison = Comparison(
                self._core,
                self._node.nodes,
                placement.replicas,
                self._forwarder,
                self._node.differences,
                interval_s,
            )
            self.background.run(comparison.run())

    def _is_own_name(self, name: str) -> bool:
        config = self.config
        names = (*config.web_hosts, host_of(config.address), host_of(config.advertise))
        return covers((*names, *(self._tls.own.hosts if self._tls else ())), f"{name}:0")

    async def _open_peer_port(self) -> None:
        address = peer_address(self.config.address, self.config.peer_port)
        self._stack.push_async_callback(self._transport.close)
        try:
            await self._transport.listen(*split_address("address", address))
        except OSError as error:
            raise PortInUseError(
                f"cannot listen on {address} for other nodes: {error}. The default of `peer_port` is the"
                f" gRPC port + {limits.PEER_PORT_ABOVE}"
            ) from None

    # ---- shutdown -----------------------------------------------------------------

    @property
    def may_retire(self) -> bool:
        """Whether the node may shut down gracefully.

        It must send nothing more if its data is outdated or another process has its identity.
        """
        is_drained = isinstance(self.displaced, RemovedError) and not self._driver.groups
        return self.displaced is None or is_drained

    async def retire(self) -> None:
        """Sends clients to other nodes, transfers leaderships and stops the groups.

        Calls that clients have sent before they learn of it are still served.
        """
        self._node.closing = self._driver.is_leaving = True
        self._health.report()
        self._cache.say_goodbye()
        await asyncio.gather(self._node.give_up_leaderships(TRANSFER_S), self._server.drain())
        self._context.closing = True
        # Waiting calls fail now; their responses are sent while the gRPC server stops.
        self._driver.close()
