"""Whole nodes in a virtual world, with the interface of the harness's cluster, so that its nemeses work here.

A node is `process.server.run`, with all its services. Its log and snapshots are on the simulator's disk. The
small files of its data directory are real, and a loss of power does not damage them.
"""

from __future__ import annotations

import asyncio
import os
import signal
import tomllib
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from holdfast._shared.network.python_channel import PythonChannel
from holdfast_chaos.cluster import layout
from holdfast_chaos.cluster.admin import Admin
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.node_process import POLL_S, START_WITHIN_S, NodeEndedError
from holdfast_node.config import from_mapping
from holdfast_node.process import server
from holdfast_node.process.machine import Machine
from holdfast_node.process.systemd import Reporter
from holdfast_raft.simulation.disk import SimDisk
from holdfast_raft.simulation.world import MachineGone

from tests.virtual.loop import VirtualLoop, VirtualThread
from tests.virtual.network import MANAGEMENT, PUBLIC
from tests.virtual.world import VirtualWorld, until

FIRST_PORT = 7400
_DEFAULTS = {"wal": {"segment_bytes": 8 << 20}}  # every start reads the last segment to its end
# What the kernel tells a node: it takes 100 MiB of a machine with 16 GiB. CPU time is not modelled.
_PROC = {
    "meminfo": "MemTotal: 16777216 kB\nMemAvailable: 15728640 kB\n",
    "self/statm": "50000 25600 0 0 0 0 0\n",
    "self/status": "VmRSS: 102400 kB\n",
}


class VirtualNode:
    """One node, with the attributes and methods of the harness's `NodeProcess`.

    Attributes:
        config: the text of its configuration file. A test may change it between two starts.
        disk: it outlives the node's processes.
        loop: that of its process; None: it is not running.
        status: the exit status of its last process, negative for a signal.
        refusal: why its last process ended by itself.
    """

    def __init__(self, world: VirtualWorld, spec: layout.NodeSpec, config: str) -> None:
        self.spec = spec
        self.number = self.id = spec.number
        self.address = spec.public_address
        self.config = config
        self.disk = SimDisk(world.rng_of(f"disk {spec.number}"))
        self.loop: VirtualLoop | None = None
        self.status: int | None = None
        self.refusal = ""
        self.starts = 0
        self.reporter = Reporter()
        self.release: dict[str, str] = {}
        self._world = world
        self._statuses: dict[int, int] = {}  # by the number of the start
        self._stop = asyncio.Event()
        self._has_opened_ports = False

    def __repr__(self) -> str:
        return f"<VirtualNode {self.number}, {'running' if self.is_running else f'status {self.status}'}>"

    @property
    def is_running(self) -> bool:
        return self.loop is not None

    @property
    def is_paused(self) -> bool:
        return self._world.is_paused(self.number)

    def state(self) -> str:
        """As in /proc."""
        return "T" if self.is_paused else "S" if self.is_running else ""

    # ---- the life of a process ----

    def start(self, *, init: bool = False) -> None:
        """Starts a process without waiting for it."""
        assert not self.is_running, f"node {self.number} is already running"
        self._world.say(f"node {self.number} starts")
        self._world.network.unpowered.discard(self.number)
        for port in (self.spec.port, self.spec.port + layout.PEERS_ABOVE):
            # Or no cut would hit a connection that is dialled just before the port opens.
            self._world.network.parties[self.spec.public_host, port] = self.number
        self.starts += 1
        self.status = None
        self.refusal = ""
        self._stop = asyncio.Event()
        self._has_opened_ports = False
        self.loop = self._world.start_process(self.number)
        self.loop.create_task(self._serve(self.loop, _DEFAULTS | tomllib.loads(self.config) | {"init": init}))

    async def _serve(self, loop: VirtualLoop, settings: dict) -> None:
        def exit_soon(status: int, why: object = "") -> None:
            def end() -> None:
                if self.loop is loop:
                    self.refusal = str(why)
                    self._end(status)

            self._world.at(self._world.now, end)

        def ready() -> None:
            self._has_opened_ports = True

        root = self._world.folder / "machine"
        machine = Machine(root, VirtualThread, PythonChannel, chores=lambda _: [], reporter=self.reporter)
        try:
            await server.run(
                from_mapping(settings),
                disk=self.disk,
                ready=ready,
                stop=self._stop,
                fatal=lambda error: exit_soon(server.EXIT_DISK_FAILED, error),
                machine=machine,
            )
        except server.StartRefusedError as refusal:
            exit_soon(1, refusal)
        except MachineGone:
            pass  # it was killed, and has touched its disk while it was unwound
        except Exception as error:  # noqa: BLE001 - the world fails the run
            loop.call_exception_handler({"message": "the node has crashed", "exception": error})
        else:
            exit_soon(0)

    def _end(self, status: int, *, silently: bool = False) -> None:
        loop, self.loop = self.loop, None
        self.status = self._statuses[self.starts] = status
        self._world.say(f"node {self.number} ends with status {status} {self.refusal}")
        self.disk.powered = False
        with _unchanged(self.spec.data):
            self._world.end_process(loop, silently=silently)
        self.disk.power_on()

    def kill(self) -> bool:
        """SIGKILL. False: it was not running."""
        was_running = self.is_running
        if was_running:
            self._end(-signal.SIGKILL)
        return was_running

    def lose_power(self) -> None:
        """The machine answers nothing until the next start, and the disk loses some unsynced writes."""
        if self.is_running:
            self._end(-signal.SIGKILL, silently=True)
        self._world.network.unpowered.add(self.number)
        self.disk.lose_power()

    async def stop(self) -> int:
        """SIGTERM. Returns the exit status."""
        self.loop.call_soon(self._stop.set)
        return await self.ended()

    async def ended(self) -> int:
        """Waits for the end of the latest process, even if another starts at once. Returns its status."""
        process = self.starts
        await until(lambda: process in self._statuses, f"the end of node {self.number}")
        return self._statuses[process]

    def pause(self) -> None:
        """SIGSTOP."""
        if self.is_running:
            self._world.say(f"node {self.number} is paused")
            self._world.pause(self.number)

    def resume(self) -> None:
        """SIGCONT."""
        if self.is_paused:
            self._world.say(f"node {self.number} is resumed")
            self._world.resume(self.number)

    # ---- its HTTP port ----

    async def ask(self, path: str, within_s: float = 2.0) -> tuple[int, str]:
        """Sends a GET over the management network. Returns status and body. Raises OSError."""
        async with asyncio.timeout(within_s):
            reader, writer = await asyncio.open_connection(self.spec.host, self.spec.http)
            try:
                writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
            finally:
                writer.close()
        if not head:
            raise ConnectionResetError(f"node {self.number} has closed the connection")
        return int(head.split()[1]), body

    async def is_ready(self) -> bool:
        """Asks /readyz. Raises NodeEndedError."""
        if not self.is_running:
            raise NodeEndedError(f"node {self.number} ended with status {self.status}: {self.refusal}")
        try:
            return self._has_opened_ports and (await self.ask("/readyz"))[0] == 200
        except OSError:
            return False

    async def ready(self, within_s: float = START_WITHIN_S) -> None:
        """Waits until the node is ready. Raises TimeoutError."""
        end = self._world.now + within_s
        while not await self.is_ready():
            if self._world.now > end:
                raise TimeoutError(f"not reached within {within_s:g} s: node {self.number} is ready")
            await asyncio.sleep(POLL_S)


class VirtualCluster(Cluster):
    """A cluster whose `admin` uses the management network, and whose `links` are those of the world."""

    def __init__(
        self, world: VirtualWorld, hosts: Sequence[int], splits: Sequence[str], settings: str
    ) -> None:
        self.world = world
        self.home = world.folder
        self.links = world.network.links
        self.specs = tuple(self._spec(number, host) for number, host in enumerate(hosts, 1))
        self.nodes: dict[int, VirtualNode] = {
            spec.number: VirtualNode(world, spec, layout.initial_config(spec, self.specs, splits, settings))
            for spec in self.specs
        }
        self.proxies = {}
        self.admin = Admin(self._addresses)
        self._settings = settings
        for name, text in _PROC.items():
            file = self.home / "machine/proc" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)

    def _spec(self, number: int, host: int) -> layout.NodeSpec:
        port, public = FIRST_PORT + number, f"{PUBLIC}{host}"
        return layout.NodeSpec(
            number,
            self.home / f"node-{number}",
            proxy=port,
            port=port,
            http=port + 100,
            host=f"{MANAGEMENT}{host}",
            public_host=public,
            listen_host=public,
        )

    async def join(self, host: int | None = None, through: int = 1) -> VirtualNode:
        """Adds a node, by default on a new host, and waits until it is ready."""
        number = max(self.nodes) + 1
        spec = self._spec(number, host or number)
        config = layout.join_config(spec, self.nodes[through].spec, self._settings)
        node = self.nodes[number] = VirtualNode(self.world, spec, config)
        node.start()
        await node.ready()
        return node


@asynccontextmanager
async def running(
    world: VirtualWorld,
    nodes: int = 3,
    *,
    hosts: Sequence[int] = (),
    splits: Sequence[str] = (),
    settings: str = "",
) -> AsyncIterator[VirtualCluster]:
    """A new cluster that is ready.

    Args:
        world: in which it runs.
        nodes: how many, each on a host of its own.
        hosts: in place of `nodes`: the host of each node.
        splits: the keys at which the default namespace is split into shards.
        settings: further lines of the configuration.
    """
    async with VirtualCluster(world, hosts or range(1, nodes + 1), splits, settings) as cluster:
        await cluster.start(init=True)
        yield cluster


@contextmanager
def _unchanged(folder: Path):
    """Restores the files of a folder, and their times, when the block ends."""
    before = {
        file: (file.read_bytes(), file.stat().st_mtime_ns) for file in folder.glob("*") if file.is_file()
    }
    yield
    for file in folder.glob("*"):
        if file.is_file() and file not in before:
            file.unlink()
    for file, (content, time_ns) in before.items():
        file.write_bytes(content)
        os.utime(file, ns=(time_ns, time_ns))
