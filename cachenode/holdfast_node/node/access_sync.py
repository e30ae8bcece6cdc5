"""Brings the access table from the placement leader to every node, and onto its disk.

Each node polls twice a second, and the leader sends each change at once. An update has only the rows that
the node lacks, and travels on the control lane unless it is large. An answer to a poll also proves that the
copy is current.

Invariant: a node never goes back to an older version while it runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
import zlib

from holdfast_node.access.gate import STALE_S, Gate
from holdfast_node.access.table import AccessTable
from holdfast_node.feature_levels import ACCESS_LEVEL
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import AccessPoll, AccessUpdate

log = logging.getLogger(__name__)

POLL_S = 0.5


def stored_table(directory: DataDirectory) -> AccessTable | None:
    """The copy that the last run has stored. None: there may be rights, and they are not known."""
    data = directory.saved_access()
    if data is None:
        return AccessTable() if directory.stored_level < ACCESS_LEVEL else None
    with contextlib.suppress(zlib.error, node_messages.UnreadableMessage):
        found = node_messages.decode(zlib.decompress(data))  # zlib also checks a sum
        if isinstance(found, AccessUpdate):
            return AccessTable(found.version, found.rows)
    log.warning("access.copy_damaged: this node serves when the placement leader has sent the rights again")
    return None


def store_table(directory: DataDirectory, table: AccessTable) -> None:
    """Raises OSError."""
    data = node_messages.encode(AccessUpdate(0, table.version, table.rows))
    directory.save_access(zlib.compress(data, 1))


class AccessSync:
    """See the module docstring."""

    def __init__(self, core: NodeCore, gate: Gate, directory: DataDirectory) -> None:
        self._core = core
        self._gate = gate
        self._directory = directory
        self._stored = self._version if directory.saved_access() is not None else 0
        self._polls: dict[int, AccessPoll] = {}  # the latest of each node
        self._polled = asyncio.Event()
        self._unstored = asyncio.Event()
        core.receive_access = self._receive
        core.metadata_listeners.add(self._poll)

    @property
    def _version(self) -> int:
        return self._gate.table.version if self._gate.is_known.is_set() else 0

    async def run(self) -> None:
        """Polls until it is cancelled."""
        was_stale, quiet_until = False, time.monotonic() + STALE_S
        while True:
            self._poll()
            await asyncio.sleep(POLL_S)
            self._gate.tick()
            if self._gate.is_stale != was_stale and time.monotonic() > quiet_until:
                was_stale = not was_stale
                if was_stale:
                    log.warning("access.stale: the placement leader is not heard; revocations do not arrive")
                else:
                    log.info("access.current version=%d", self._version)

    async def keep_stored(self) -> None:
        """Stores each new version, until it is cancelled."""
        has_failed = False
        while await self._unstored.wait():
            self._unstored.clear()
            table = self._gate.table
            try:
                if table.version != self._stored:
                    await asyncio.to_thread(store_table, self._directory, table)
            except OSError as problem:  # tried again after the next poll
                if not has_failed:
                    log.warning("access.not_stored version=%d: %s", table.version, problem)
                has_failed = True
            else:
                self._stored, has_failed = table.version, False
                self._poll()

    def _poll(self) -> None:
        core = self._core
        if core.level >= ACCESS_LEVEL:
            for node in core.addresses.placement:
                core.send(node, AccessPoll(self._version, self._stored))
        elif core.epoch and not self._version:  # the placement leader says that there can be no rights yet
            self._gate.use(AccessTable())

    def _receive(self, sender: int, message: AccessPoll | AccessUpdate) -> None:
        if isinstance(message, AccessPoll):
            self._polls[sender] = message
            self._polled.set()
            self._send_update(sender)
            return
        gate = self._gate
        if message.base <= self._version <= message.version:
            gate.heard_at = time.monotonic()
            if message.version > self._version:
                before = gate.table if message.base else AccessTable()
                gate.use(AccessTable(message.version, before.changed(message.rows).rows))
            if self._stored != message.version:
                self._unstored.set()

    # ---- on the placement leader ----

    def _send_update(self, node: int) -> None:
        controller = self._core.controller
        if controller is None or not controller.leads:
            return
        table = controller.replica.state.access
        base = self._polls[node].version if node in self._polls else 0
        rows = table.since(base)
        if base <= table.version:
            whole = AccessUpdate(0, table.version, table.rows)
            self._core.send(node, whole if rows is None else AccessUpdate(base, table.version, rows))

    def behind(self, version: int) -> list[int]:
        """The nodes that have not reported that they have stored this version."""
        nodes = (node.id for node in self._core.addresses.nodes())
        return [node for node in nodes if node not in self._polls or self._polls[node].stored < version]

    async def spread(self, version: int, within_s: float) -> list[int]:
        """Sends a change to all nodes, and waits for those that are connected. Returns `behind`."""
        core = self._core
        for node in self.behind(version):
            self._send_update(node)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while any(n == core.node or core.driver.is_connected(n) for n in self.behind(version)):
                    self._polled.clear()
                    await self._polled.wait()
        return self.behind(version)
