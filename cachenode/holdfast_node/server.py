"""Builds a node from its parts, starts it and shuts it down.

    data directory -> HTTP -> WAL -> replicas -> connections to other nodes -> gRPC port

Everything runs on the calling asyncio loop, except the syncs of the WAL and the writing of snapshot files,
which have a thread each. If the node cannot start, `run` raises a `StartRefusedError` for the operator and
closes what it has opened. At shutdown the node first refuses new work and transfers its leaderships, so a
rolling restart delays clients by milliseconds.

Invariants (docs/design/replication.md#replicas-and-connections):
- No message is sent before the creation records of all local replicas are durable.
- A data directory that once contained replicas is never started without them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import signal
from collections.abc import Callable, Coroutine, Iterator, Mapping
from typing import Any

from grpc_health.v1 import health_pb2
from grpc_health.v1.health_pb2_grpc import add_HealthServicer_to_server
from holdfast._process.distribution import installed_version
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.election import Timing
from holdfast_raft.node.driver import Driver
from holdfast_raft.platform.asyncio_runner import AsyncioRunner
from holdfast_raft.platform.clock import SystemClock
from holdfast_raft.platform.disk import Disk
from holdfast_raft.platform.disk_errors import explain
from holdfast_raft.platform.file_disk import FileDisk
from holdfast_raft.snapshots.files import SnapshotDamaged, SnapshotStore
from holdfast_raft.state_machine import CorruptImage
from holdfast_raft.transport.handshake_codec import Hello
from holdfast_raft.transport.tcp import TcpTransport
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.records import WalDamaged
from holdfast_raft.wal.wal import Wal, WalOptions

from holdfast_node import heap_trim, node_messages
from holdfast_node.cache.state import State
from holdfast_node.config import Config, ConfigError, first_map, peer_address, split_address
from holdfast_node.data_directory import (
    DataDirectory,
    DirectoryRefusedError,
    OutdatedError,
    SecondProcessError,
    shape_of,
)
from holdfast_node.feature_levels import FIRST_INCARNATION, LEVEL_MAX
from holdfast_node.limits import PEER_PORT_ABOVE
from holdfast_node.monitoring import health
from holdfast_node.monitoring.http import HttpServer, Page, PortInUseError
from holdfast_node.monitoring.metrics import Metrics, Traffic
from holdfast_node.node import addresses as address_book
from holdfast_node.node import initial_cluster, outdated_copy
from holdfast_node.node.load_figures import LoadFigures
from holdfast_node.node.node import NodeCore
from holdfast_node.node_stats import NodeStats
from holdfast_node.rpc import convert, grpc_port, reflection
from holdfast_node.rpc.cache_service import CacheService
from holdfast_node.rpc.forward import Forwarder
from holdfast_node.rpc.placement import joining
from holdfast_node.rpc.placement.moved_nodes import AddressUpdates
from holdfast_node.rpc.placement.service import PlacementService
from holdfast_node.rpc.service_context import ServiceContext
from holdfast_node.rpc.watch_service import WatchService
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.watcher import WatchBudget

log = logging.getLogger(__name__)

# At shutdown: how long to wait for transfers of leadership, and for calls in progress.
TRANSFER_S = 1.0
GRACE_S = 0.5
# The exit status after a disk failure: EX_IOERR of sysexits.h.
EXIT_DISK_FAILED = 74

_STATUSES = (health_pb2.HealthCheckResponse.NOT_SERVING, health_pb2.HealthCheckResponse.SERVING)
_REFUSALS = (
    ConfigError, DirectoryRefusedError, joining.JoinRefusedError, WalDamaged, SnapshotDamaged, CorruptImage,
    PortInUseError, node_messages.UnreadableMessage,
)  # fmt: skip


class StartRefusedError(Exception):
    """The node cannot start or cannot continue. The message contains the reason and the remedy."""


async def run(
    config: Config,
    *,
    disk: Disk | None = None,
    ready: Callable[[], None] | None = None,
    stop: asyncio.Event | None = None,
    fatal: Callable[[BaseException], None] | None = None,
) -> None:
    """Runs one node until SIGTERM, SIGINT or `stop`.

    Args:
        config: the validated configuration.
        disk: replaces the files of the data directory; tests pass disks that fail or lose unsynced data.
        ready: called when the ports are open.
        stop: ends the node when it is set. If given, no signal handlers are installed.
        fatal: called when the disk has failed. By default the process ends.

    Raises:
        StartRefusedError: the node cannot start, or another process runs with its identity.
    """
    if not __debug__:
        raise StartRefusedError("python -O removes checks that this program relies on; start it without -O")
    stopping = stop or asyncio.Event()
    signals = () if stop is not None else (signal.SIGTERM, signal.SIGINT)
    loop = asyncio.get_running_loop()
    async with contextlib.AsyncExitStack() as stack:
        with _refusing(config):
            server = await _started(config, disk, fatal or _end_process, stack, stopping)
        for number in signals:
            loop.add_signal_handler(number, stopping.set)
            stack.callback(loop.remove_signal_handler, number)
        config = server.config
        if await _is_first(server.caught_up(), stopping):
            with _refusing(config):
                await server.serve()
            log.info(
                "node.ready node=%d address=%s http=%s", config.node, config.address, config.http_address
            )
            if ready is not None:
                ready()
        await stopping.wait()
        if server.displaced is not None:  # say nothing more: peers would take it for the other process
            raise StartRefusedError(str(server.displaced))
        log.info("node.closing node=%d", config.node)
        await server.retire()
    log.info("node.closed node=%d", config.node)


@contextlib.contextmanager
def _refusing(config: Config) -> Iterator[None]:
    """Converts the expected errors of a start to StartRefusedError."""
    try:
        yield
    except _REFUSALS as problem:
        raise StartRefusedError(str(problem)) from problem
    except OSError as problem:
        why = explain(problem, str(config.data_dir))
        raise StartRefusedError(f"the node cannot start: {why}") from problem


async def _started(
    config: Config,
    disk: Disk | None,
    fatal: Callable[[BaseException], None],
    stack: contextlib.AsyncExitStack,
    stopping: asyncio.Event,
) -> Server:
    config, joined = await joining.settle(config)
    directory = stack.enter_context(
        DataDirectory.open(
            config.data_dir,
            cluster_id=config.cluster_id,
            node=config.node,
            shape=[] if config.join else shape_of(first_map(config)),
            init=config.init or joined is not None,
            incarnation=joined.incarnation if joined is not None else 0,
            level=joined.news.level if joined is not None else config.initial_level,
        )
    )
    if joined is not None:
        directory.save_metadata(node_messages.encode(joined.news))
    await grpc_port.check_free(config.address)
    http = HttpServer(health.starting_pages())
    stack.push_async_callback(http.close)
    await http.start(*split_address("http_address", config.http_address))
    disk = disk or FileDisk(config.data_dir)
    options = WalOptions(segment_bytes=config.wal_segment_bytes, total_bytes_max=config.wal_total_bytes_max)
    # In threads, so that the event loop keeps answering probes.
    wal = await asyncio.to_thread(Wal.open, disk, options)
    stack.callback(wal.close)
    committed = await asyncio.to_thread(CommittedIndexes.open, disk, wal.wal_id)
    stack.callback(committed.close)
    server = Server(config, directory, (disk, wal, committed), http, fatal, stack, stopping)
    await server.open_replicas()
    await server.meet_peers()
    return server


async def _is_first(work: Coroutine[Any, Any, None], event: asyncio.Event) -> bool:
    """Waits for the work or the event. Returns False if the event came first; the work then keeps running."""
    task, waiting = asyncio.ensure_future(work), asyncio.ensure_future(event.wait())
    await asyncio.wait((task, waiting), return_when=asyncio.FIRST_COMPLETED)
    waiting.cancel()
    if event.is_set():
        return False
    await task
    return True


def _end_process(problem: BaseException) -> None:
    """Ends the process immediately, because its next messages might depend on data that is not on disk."""
    log.critical("node.disk_failed: %s", explain(problem) if isinstance(problem, OSError) else problem)
    logging.shutdown()
    os._exit(EXIT_DISK_FAILED)


class Server:
    """The parts of one node. `stack` closes them in reverse order."""

    def __init__(
        self,
        config: Config,
        directory: DataDirectory,
        stored: tuple[Disk, Wal, CommittedIndexes],
        http: HttpServer,
        fatal: Callable[[BaseException], None],
        stack: contextlib.AsyncExitStack,
        stopping: asyncio.Event,
    ) -> None:
        """Creates the parts. Sends no message yet.

        Args:
            config: the validated configuration.
            directory: the locked data directory.
            stored: the disk, its WAL and the file of committed indexes.
            http: the running HTTP server, which reports that the node is starting.
            fatal: called when the disk has failed.
            stack: closes all parts.
            stopping: set when the node must end; `displaced` then contains the reason.
        """
        self.config = config
        self.displaced: DirectoryRefusedError | None = None
        self._stopping = stopping
        self._stack = stack
        self._loop = asyncio.get_running_loop()
        self._clock = SystemClock()
        self._traffic = Traffic()
        self._wal = stored[1]
        self._directory = directory
        self._http = http
        self._health_service = health.HealthService()
        self._is_open = False  # whether the gRPC port is open
        self._transport = self._make_transport(directory)
        self._driver = self._make_driver(stored, fatal)
        self._figures = LoadFigures(self._clock.monotonic)
        self._budget = WatchBudget()
        saved_metadata, moves = address_book.load_metadata(directory, config)
        self._core = NodeCore(
            self,
            config.node,
            directory.identity.incarnation,
            self._driver,
            self._clock,
            initial_cluster.of_config(config, directory.active_level, self._clock.wall_ms() * 1000),
            saved_metadata=saved_metadata,
            figures=self._figures,
            levels=directory,
        )
        self._follow_moves(moves)
        self._node = NodeStats(config, installed_version(), self._driver, self._transport, self._core)
        self._metrics = Metrics(self._traffic, self._node)
        self._served = ServiceContext(
            cluster_id=config.cluster_id,
            node=config.node,
            routing=self._core.routing,
            traffic=self._traffic,
            now=self._clock.monotonic,
            wall_ms=self._clock.wall_ms,
            address_of=self._core.addresses.address,
            is_connected=self._driver.is_connected,
            feature_level=directory.active_level,
            incarnation=directory.cluster_incarnation,
        )
        self._forwarder = Forwarder()
        self._cache = CacheService(self._served, self._forwarder)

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
            is_connected=self._driver.is_connected,
            moved=self.peer_moved,
            level=lambda: self._served.feature_level,
        )

    def _make_driver(
        self, stored: tuple[Disk, Wal, CommittedIndexes], fatal: Callable[[BaseException], None]
    ) -> Driver:
        disk, wal, committed = stored
        store = SnapshotStore(disk)
        runner = AsyncioRunner(self._loop)
        self._stack.callback(runner.close)
        driver = Driver(
            self.config.node,
            clock=self._clock,
            wal=wal,
            store=store,
            committed=committed,
            transport=self._transport,
            runner=runner,
            rng=random.Random(os.urandom(16)),
            fatal=fatal,
            timing=Timing(
                self.config.election_min_ms / 1000,
                self.config.election_max_ms / 1000,
                self.config.heartbeat_ms / 1000,
            ),
        )
        driver.on_sync = self._traffic.wal_sync_seconds.add
        driver.on_stall = self._traffic.loop_stall_seconds.add
        self._stack.callback(driver.close)
        return driver

    def _make_transport(self, directory: DataDirectory) -> TcpTransport:
        config = self.config
        hello = Hello(
            cluster_id=config.cluster_id,
            node=config.node,
            incarnation=directory.identity.incarnation,
            http=config.http_address,
            version=installed_version(),
            pid=os.getpid(),
            zone=config.zone,
            boot=self._clock.wall_ms() << 20 | random.getrandbits(20),
            address=config.advertise,
            peer_address=peer_address(config.advertise, config.advertised_peer_port),
            program_level=LEVEL_MAX,
        )
        return TcpTransport(hello, directory, self, loop=self._loop, clock=self._clock)

    # ---- tcp.PeerListener -------------------------------------------------------------

    def peer_moved(self, node: int, address: str, peer_address: str = "") -> None:
        """Handles a new address of a peer, reported by the peer itself or by a node connected to it."""
        if self._core.addresses.move(node, address):
            log.info("node.peer_moved node=%d address=%s", node, address)
        self._core.addresses.set_peer_address(node, peer_address)
        self.peers_changed()

    def identity_taken(self, why: str) -> None:
        """Ends this process, because another one keeps the node's identity."""
        self.displaced = self.displaced or SecondProcessError(
            why, self.config.advertise, self.config.data_dir
        )
        self._stopping.set()

    def met_unknown_node(self, node: int, address: str) -> None:
        """Ends this process if the cluster has given ids that it does not know: its data is outdated."""
        outdated_copy.check(self._core.placement, node, lambda: self._end_outdated(node, address))

    def _end_outdated(self, node: int, address: str) -> None:
        self.displaced = self.displaced or OutdatedError(node, address, self.config.data_dir)
        self._stopping.set()

    def peers_changed(self) -> None:
        self._transport.set_peers(self._core.addresses.peer_addresses())

    async def open_replicas(self) -> None:
        """Opens the replicas in the WAL. On the first start, creates the initial replicas durably."""
        directory, wal = self._directory, self._wal
        if directory.has_replicas:
            if directory.wal_id != wal.wal_id.hex():
                raise DirectoryRefusedError(
                    f"the WAL in {directory.path} does not belong to its node.json: files of two directories"
                    " were mixed, or the WAL was lost. Restore the right files. If the WAL is lost, run"
                    " `holdfast node reset`: it sets the directory aside, and the node can join as a new one"
                )
            for _ in self._core.opening():
                await asyncio.sleep(0)  # keep answering probes
            return
        self._core.create_initial_replicas()
        job = wal.begin_sync()
        if job is not None:
            job.run()
            wal.end_sync(job)
        directory.replicas_made(wal.wal_id.hex())

    async def caught_up(self) -> None:
        """Returns when the replicas have applied all entries that are known to be committed."""
        await self._node.caught_up()

    def make_shard(self, core: NodeCore, entry: MapEntry, state: State | None) -> Shard:
        space = core.namespaces.get(entry.namespace)
        return Shard(
            entry,
            node=self.config.node,
            policy=core.policy_of(entry.namespace),
            clock=self._clock,
            encode_event=convert.event_encoder(entry.units),
            strict_ttl=space.strict_ttl if space is not None else False,
            watch_budget=self._budget,
            state=state,
            sealing=core.local_replicas.sealing,
            replicas_of=core.addresses.replicas_of,
        )

    def save_metadata(self, metadata: node_messages.ClusterMetadata) -> None:
        """Stores the metadata, and which configured addresses the cluster knows."""
        incarnation = metadata.incarnation or FIRST_INCARNATION
        self._served.set_cluster(metadata.level, incarnation)
        try:
            self._directory.record_cluster(metadata.level, incarnation)
            self._directory.save_metadata(node_messages.encode(metadata))
            self._directory.save_published_addresses(
                {n.id: n.address for n in self.config.nodes if not self._core.addresses.has_moved(n.id)}
            )
        except OSError as problem:  # not needed: the next start asks the cluster
            log.warning("node.news_not_kept: %s", problem)

    # ---- ports ------------------------------------------------------------------------

    async def meet_peers(self) -> None:
        """Connects to the other nodes. Raises SecondProcessError if another process has this identity."""
        holder = await self._transport.find_other_process()
        if holder:
            raise SecondProcessError(holder, self.config.advertise, self.config.data_dir)
        await self._open_peer_port()
        self._show_pages()
        self._health = health.HealthReporter(self._health_service, self._node.health, _STATUSES)
        for work in (self._health.run(), heap_trim.trim_heap(), self._address_updates.run()):
            self._stack.push_async_callback(_cancelled, self._loop.create_task(work))
        self._transport.start()
        self._core.start()
        self._driver.wake_soon()

    async def serve(self) -> None:
        """Opens the gRPC port. This is the last step, so every client that connects is served."""
        server = grpc_port.server(self._traffic)
        server.add_generic_rpc_handlers(
            (
                self._cache.handler(),
                WatchService(self._served).handler(),
                PlacementService(self._served, self._node, self._core, self._forwarder).handler(),
                *reflection.handlers(),
            )
        )
        add_HealthServicer_to_server(self._health_service, server)
        grpc_port.bind(server, self.config.address)
        self._stack.push_async_callback(self._forwarder.close)
        await server.start()
        self._stack.push_async_callback(server.stop, GRACE_S)
        # Closed before the gRPC server, so that peers do not wait for the remaining calls.
        self._stack.push_async_callback(self._transport.close)
        self._is_open = True

    async def _open_peer_port(self) -> None:
        address = peer_address(self.config.address, self.config.peer_port)
        self._stack.push_async_callback(self._transport.close)
        try:
            await self._transport.listen(*split_address("address", address))
        except OSError as problem:
            raise PortInUseError(
                f"cannot listen on {address} for other nodes: {problem}. The default of `peer_port` is the"
                f" gRPC port + {PEER_PORT_ABOVE}"
            ) from None

    def _show_pages(self) -> None:
        self._http.replace(
            {
                "/metrics": lambda: Page(200, self._metrics.content_type, self._metrics.exposition()),
                "/healthz": lambda: self._health_page(liveness=True),
                "/readyz": lambda: self._health_page(liveness=False),
            }
        )

    def _health_page(self, *, liveness: bool) -> Page:
        if not (self._is_open or liveness):
            return health.starting_pages()["/readyz"]()
        found = health.assess(self._node.health())
        return health.page(found, found.alive if liveness else found.ready)

    # ---- shutdown -----------------------------------------------------------------

    async def retire(self) -> None:
        """Refuses new work, informs clients, transfers leaderships and stops the groups."""
        self._served.closing = self._node.closing = True
        await self._health.report()
        self._cache.say_goodbye()
        await self._node.give_up_leaderships(TRANSFER_S)
        # Waiting calls fail now; their responses are sent while the gRPC server stops.
        self._driver.close()


async def _cancelled(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
