"""Starts a node and shuts it down. Its parts are in node_parts.py.

    data directory (node/migration.py) -> HTTP -> WAL -> replicas -> connections to other nodes -> gRPC port

Everything runs on the calling asyncio loop, except the syncs of the WAL and the writing of snapshot files,
which have a thread each. If the node cannot start, `run` raises a `StartRefusedError` for the operator and
closes what it has opened. At shutdown the node first refuses new work and transfers its leaderships, so a
rolling restart delays clients by milliseconds.

A node that was removed closes all ports but that for probes, and waits to be stopped. If it ended, it would
take the other nodes of its host with it, or be restarted forever.

Invariants (docs/internals/replication.md#replicas-and-connections):
- No message is sent before the creation records of all local replicas are durable.
- A data directory that once contained replicas is never started without them.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import signal
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from holdfast._shared import system
from holdfast._shared.distribution import installed_version
from holdfast._shared.floor import LEVEL_MIN, RELEASE_MIN
from holdfast_raft.node.intact_log import recovery_advice
from holdfast_raft.platform.disk import Disk
from holdfast_raft.platform.disk_errors import explain
from holdfast_raft.platform.file_disk import FileDisk
from holdfast_raft.snapshots.files import SnapshotDamaged
from holdfast_raft.state_machine import CorruptImage
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.records import LogShortened, WalDamaged
from holdfast_raft.wal.wal import Wal, WalOptions

from holdfast_node.access.identity import ANY_NODE
from holdfast_node.config import Config, ConfigError, first_map, peer_address, split_address
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.monitoring import health
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.http import HttpServer
from holdfast_node.network.listener import PortInUseError, bind
from holdfast_node.network.server import SHARED, check_free
from holdfast_node.node import initial_cluster, joining, migration
from holdfast_node.node.data_directory import (
    BootstrapOptions,
    ClusterExistsError,
    DataDirectory,
    DirectoryRefusedError,
    RemovedError,
    check_not_removed,
    shape_of,
)
from holdfast_node.node.hints import METADATA
from holdfast_node.placement import node_messages
from holdfast_node.process import waiting
from holdfast_node.process.identity import own_hello
from holdfast_node.process.machine import Machine
from holdfast_node.process.node_parts import NodeParts
from holdfast_node.process.readiness import Stage
from holdfast_node.process.start_progress import StartProgress
from holdfast_node.status.events.event_store import EventStore

log = logging.getLogger(__name__)

# The exit status after a disk failure: EX_IOERR of sysexits.h.
EXIT_DISK_FAILED = 74

_REFUSALS = (
    ConfigError, DirectoryRefusedError, joining.JoinRefusedError, PortInUseError,
    node_messages.UnreadableMessage,
)  # fmt: skip
_LOST_DATA = (WalDamaged, LogShortened, SnapshotDamaged, CorruptImage)


class StartRefusedError(Exception):
    """The node cannot start or cannot continue. The message contains the reason and the remedy."""


async def run(
    config: Config,
    *,
    disk: Disk | None = None,
    ready: Callable[[], None] | None = None,
    stop: asyncio.Event | None = None,
    fatal: Callable[[BaseException], None] | None = None,
    machine: Machine | None = None,
) -> None:
    """Runs one node until SIGTERM, SIGINT or `stop`.

    Args:
        config: The validated configuration.
        disk: Replaces the files of the data directory. Tests pass disks that fail or lose unsynced data.
        ready: Called when the ports are open.
        stop: Stops the node when it is set. If it is given, no signal handlers are installed.
        fatal: Called when the disk has failed. By default the process exits.
        machine: Provides the startup reporter. In virtual time, it also replaces threads, channels and
            gauges.

    Raises:
        StartRefusedError: The node cannot start or needs a restart, or another process has its identity.
    """
    if not __debug__:
        raise StartRefusedError("python -O removes checks that this program relies on; start it without -O")
    stop_requested, loop = stop or asyncio.Event(), asyncio.get_running_loop()
    machine = machine or Machine()
    with contextlib.ExitStack() as handlers:

        def obey_signals() -> None:
            for number in (signal.SIGTERM, signal.SIGINT) if stop is None else ():
                loop.add_signal_handler(number, stop_requested.set)
                handlers.callback(loop.remove_signal_handler, number)

        try:
            await _run_member(
                config, disk, fatal or _end_process, ready, stop_requested, obey_signals, machine
            )
        except StartRefusedError as refusal:
            if not isinstance(refusal.__cause__, RemovedError):
                raise
            why = str(refusal)
        else:
            return
        await _stay_removed(config, why, stop_requested, machine)  # the exception would pin the data


async def _run_member(
    config: Config,
    disk: Disk | None,
    fatal: Callable[[BaseException], None],
    ready: Callable[[], None] | None,
    stop_requested: asyncio.Event,
    started: Callable[[], None],
    machine: Machine,
) -> None:
    stopping = asyncio.Event()  # the node also sets it itself
    async with contextlib.AsyncExitStack() as stack:
        with _refusing(config):
            config, directory = await _open_directory(config, stack, machine)
            progress = StartProgress(system.monotonic)
            with machine.reporter.loading():
                server = await _started(config, directory, disk, fatal, stack, stopping, machine, progress)
        started()
        if machine.reporter.is_heard:
            server.background.run(server.report_start())
        stack.callback((obeying := asyncio.create_task(stop_requested.wait())).cancel)
        obeying.add_done_callback(lambda _: stopping.set())
        if await _is_first(server.caught_up(progress), stopping):
            with _refusing(config):
                await server.serve()
            log.info(
                "node.ready node=%d address=%s http=%s", config.node, config.address, config.http_address
            )
            if ready is not None:
                ready()
        await stopping.wait()
        if stop_requested.is_set():  # not after a removal, when systemd must not kill the process
            machine.reporter.stopping()
        if server.may_retire:
            log.info("node.closing node=%d", config.node)
            await server.retire()
        if server.displaced is not None:
            raise StartRefusedError(str(server.displaced)) from server.displaced
    log.info("node.closed node=%d", config.node)
    if server.restart_reason:
        raise StartRefusedError(server.restart_reason)


async def _stay_removed(config: Config, why: str, stop_requested: asyncio.Event, machine: Machine) -> None:
    """Keeps a removed node running with only its probe port open, until it is told to stop.

    Clients move to other nodes when they find the ports closed, whereas a plain gRPC stub would keep using a
    node that returns errors.
    """
    log.error("node.removed: %s", why)
    gc.enable()  # __main__.py turns it off until the node is ready
    async with contextlib.AsyncExitStack() as stack:
        with _refusing(config):
            tls = NodeCertificates(config) if config.tls is not None else None
            http = HttpServer(health.starting_pages(lambda: why), tls)
            stack.push_async_callback(http.close)
            await http.start(*split_address("http_address", config.http_address))
        machine.reporter.report(Stage.SIDELINED, f"removed from its cluster: {why}")
        await stop_requested.wait()


@contextlib.contextmanager
def _refusing(config: Config) -> Iterator[None]:
    """Converts the expected errors of a start to StartRefusedError."""
    try:
        yield
    except _REFUSALS as error:
        raise StartRefusedError(str(error)) from error
    except _LOST_DATA as error:
        raise StartRefusedError(f"{error}. {recovery_advice(config.data_dir)}") from error
    except OSError as error:
        why = explain(error, str(config.data_dir))
        raise StartRefusedError(f"the node cannot start: {why}") from error


async def _started(
    config: Config,
    directory: DataDirectory,
    disk: Disk | None,
    fatal: Callable[[BaseException], None],
    stack: contextlib.AsyncExitStack,
    stopping: asyncio.Event,
    machine: Machine,
    progress: StartProgress,
) -> NodeParts:
    # This comes before anything else that can fail, so that a node that never gets ready still counts its
    # attempts.
    event_store = EventStore(directory, system, installed_version(), machine.new_thread)
    server: NodeParts | None = None
    stack.push(
        lambda _, problem, __: event_store.close(problem or (server.restart_reason if server else None))
    )
    tls = NodeCertificates(config) if config.tls is not None else None
    check_free(config.address)
    http = HttpServer(health.starting_pages(lambda: progress.text), tls)
    stack.push_async_callback(http.close)
    await http.start(*split_address("http_address", config.http_address))
    disk = disk or FileDisk(config.data_dir)
    options = WalOptions(segment_bytes=config.wal_segment_bytes, total_bytes_max=config.wal_total_bytes_max)
    # In threads, so that the event loop keeps answering probes.
    await event_store.wait_for_start()
    space_bytes = await asyncio.to_thread(disk.free_bytes) + await asyncio.to_thread(disk.used_bytes)
    check = partial(directory.check_wal, disk)
    wal = await asyncio.to_thread(Wal.open, disk, options.within(space_bytes), check)
    stack.callback(wal.close)
    committed = await asyncio.to_thread(CommittedIndexes.open, disk, wal.wal_id)
    stack.callback(committed.close)
    stack.callback(committed.write)
    server = NodeParts(
        config, directory, event_store, (disk, wal, committed), http, tls, fatal, stack, stopping, machine
    )
    await server.open_replicas(progress)
    await server.meet_peers(progress)
    return server


async def _open_directory(
    config: Config, stack: contextlib.AsyncExitStack, machine: Machine
) -> tuple[Config, DataDirectory]:
    """Determines the node's identity, joining a cluster if necessary, and opens its data directory.

    Returns the completed configuration and the directory.
    """
    check_not_removed(config.data_dir)
    config, joined = await waiting.settle(config, _check_usable, machine)
    if not config.join:
        config = initial_cluster.as_bootstrapped(config)
    if config.restore and DataDirectory.peek(config.data_dir) is None:
        config = waiting.protected_for_restore(config)
    shape = [] if config.join else shape_of(first_map(config))
    if config.seeds:  # seeds describe no shards, so they also suit a directory created with [[nodes]]
        shape = DataDirectory.peek_shape(config.data_dir) or shape
    is_floor_active = await _is_floor_active(config, machine)
    directory = stack.enter_context(
        DataDirectory.open(
            config.data_dir,
            cluster_id=config.cluster_id,
            node=config.node,
            shape=shape,
            init=config.init or joined is not None,
            incarnation=joined.incarnation if joined is not None else 0,
            level=joined.metadata.level if joined is not None else LEVEL_MAX,
            bootstrap_options=BootstrapOptions(
                config.restore, config.bootstraps_with_access_control, config.spread_over
            ),
        )
    )
    if directory.active_level < LEVEL_MIN:
        migration.store_floor(directory, is_active=is_floor_active)
        log.warning("node.migrating: releases before %s can no longer open the data", RELEASE_MIN)
    restore = config.restore or directory.bootstrap_options.for_restore
    config = replace(
        config, restore=restore, bootstraps_with_access_control=directory.bootstrap_options.with_rights
    )

    @stack.push
    def undo_refused_start(_kind: object, error: BaseException | None, _trace: object) -> None:
        if error is not None and isinstance(error.__cause__, ClusterExistsError):
            with _refusing(config):
                directory.undo_creation()

    if joined is not None:
        directory.hints.write(METADATA, node_messages.encode(joined.metadata))
    return config, directory


async def _is_floor_active(config: Config, machine: Machine) -> bool:
    """Returns whether the cluster is known to have reached the floor, asking the peers if necessary.

    Raises DirectoryRefusedError if they still serve below it.
    """
    directory = DataDirectory.view(config.data_dir)
    if directory is None or directory.active_level >= LEVEL_MIN:
        return True
    tls = NodeCertificates(config) if config.tls is not None else None
    channels = machine.forwarder(tls)
    try:
        hello = own_hello(config, directory, system.wall_ms(), channels.proof)
        query = migration.PeerQuery(config, directory, hello, tls, channels.lookups.addresses)
        return await query.check_start()
    finally:
        await channels.close()


def _check_usable(config: Config) -> list[int]:
    """Checks the certificate and the ports as a start would, and returns the certificate's node ids."""
    ids = NodeCertificates(config).own.ids if config.tls is not None else {ANY_NODE}
    host, port = split_address("address", config.address)
    wanted = {
        "gRPC": (host, port),
        "HTTP": split_address("http_address", config.http_address),
        "other nodes (`peer_port`)": split_address("address", peer_address(config.address, config.peer_port)),
        "the direct path (`direct_port`)": (host, config.direct_port if config.direct else 0),
        "devices (`device_port`)": (host, config.device_port),
        SHARED: (host, config.shared_port if config.processes == 1 else 0),  # host.py checks it for several
    }
    for purpose, place in wanted.items():
        for probe in bind(*place, purpose) if place[1] else ():
            probe.close()
    return [] if ANY_NODE in ids else sorted(ids)


async def _is_first(work: Coroutine[Any, Any, None], event: asyncio.Event) -> bool:
    """Waits for the work or the event. Returns False if the event came first; the work then keeps running."""
    task, waiting = asyncio.ensure_future(work), asyncio.ensure_future(event.wait())
    await asyncio.wait((task, waiting), return_when=asyncio.FIRST_COMPLETED)
    waiting.cancel()
    if event.is_set():
        return False
    await task
    return True


def _end_process(error: BaseException) -> None:
    """Ends the process immediately, because its next messages might depend on data that is not on disk."""
    log.critical("node.disk_failed: %s", explain(error) if isinstance(error, OSError) else error)
    logging.shutdown()
    os._exit(EXIT_DISK_FAILED)
