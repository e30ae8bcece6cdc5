"""Distributes the access table from the placement leader to every node, which stores it on disk.

Each node polls twice a second, and the leader sends each change immediately. An update has only the rows that
the node lacks, and travels on the control lane unless it is large. An answer also proves that the copy was
current when the poll was sent. A node that gets none asks all nodes, which pass on what they have.

Invariants:
- A node never goes back to an older version while it runs.
- After a start, a pause or the end of a partition, the copy is "in doubt": calls wait until the copy is
  confirmed to be current, or until polls have gone unanswered for `DOUBT_S`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import zlib
from functools import partial

from holdfast._shared import system
from holdfast_raft.errors import RaftError

from holdfast_node.access.authorizer import STALE_S, Authorizer
from holdfast_node.access.table import AccessTable
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import AccessPoll, AccessUpdate

log = logging.getLogger(__name__)

POLL_S = 0.5
DOUBTING_POLL_S = 0.1
SPREAD_S = 1.0
"""How long a change waits for the nodes to store it.

A node must therefore notice any pause or silence of this length.
"""
DOUBT_S = 4.0
"""How long a node waits for its copy to be confirmed before it serves anyway.

This covers several elections, and is less than the timeout of a command.
"""
_AGE_S_MAX = 1e9
_NO_POLL = AccessPoll(0, 0, asked_us=1)


def stored_table(directory: DataDirectory) -> AccessTable | None:
    """Loads the access table that the last run stored.

    Returns None if the table is missing or damaged, so that the permissions are unknown.
    """
    data = directory.saved_access()
    if data is None:
        return None
    with contextlib.suppress(zlib.error, node_messages.UnreadableMessage):
        message = node_messages.decode(zlib.decompress(data))  # zlib also verifies a checksum
        if isinstance(message, AccessUpdate):
            return AccessTable(message.version, message.rows)
    log.warning(
        "access.copy_damaged: this node serves once the placement leader has sent the permissions again"
    )
    return None


def store_table(directory: DataDirectory, table: AccessTable) -> None:
    """Stores the access table durably, or raises OSError."""
    data = node_messages.encode(AccessUpdate(0, table.version, table.rows))
    directory.save_access(zlib.compress(data, 1))


class AccessSync:
    """Keeps this node's copy of the access table current, and answers other nodes' polls."""

    def __init__(
        self, core: NodeCore, authorizer: Authorizer, directory: DataDirectory, *, has_tls: bool
    ) -> None:
        """Attaches to the node's core.

        With TLS, calls may have to wait until the stored table is confirmed. Without TLS there are no
        permissions or certificates that could be outdated.
        """
        self._core = core
        self._authorizer = authorizer
        self._directory = directory
        self._stored = self._version if directory.saved_access() is not None else 0
        self._polls: dict[int, AccessPoll] = {}  # each node's latest poll
        self._polled = asyncio.Event()
        self._unstored = asyncio.Event()
        core.receive_access = self._receive
        core.metadata_listeners.add(self._poll)
        self._has_tls = has_tls
        self._doubted_at = math.inf  # when the wait for confirmation began, or inf if not waiting
        self._doubt_left_s = 0.0
        self._has_given_up = False  # the placement group is out of reach, so a pause changes nothing
        self._doubt()

    @property
    def _version(self) -> int:
        return self._authorizer.table.version if self._authorizer.is_known.is_set() else 0

    async def run(self) -> None:
        """Polls for access table updates until cancelled."""
        was_stale, quiet_until = False, system.monotonic() + STALE_S
        while True:
            self._poll()
            pause_s = DOUBTING_POLL_S if self._authorizer.awaits_leader else POLL_S
            await asyncio.sleep(pause_s)
            self._review_doubt(pause_s)
            self._authorizer.tick()
            if self._authorizer.is_stale != was_stale and system.monotonic() > quiet_until:
                was_stale = not was_stale
                if was_stale:
                    log.warning(
                        "access.stale: no contact with the placement leader, so revocations do not arrive"
                    )
                else:
                    log.info("access.current version=%d", self._version)

    # ---- doubt ----

    @property
    def _is_unheard(self) -> bool:
        return self._authorizer.awaits_leader or system.monotonic() - self._authorizer.heard_at > SPREAD_S

    @property
    def _can_miss(self) -> bool:
        """Whether this node could serve calls after missing a change of permissions.

        A node without a copy of the table serves no calls anyway.
        """
        return self._has_tls and bool(self._version)

    def _doubt(self) -> None:
        if self._can_miss and not self._authorizer.awaits_leader:
            self._doubted_at, self._doubt_left_s, self._has_given_up = system.monotonic(), DOUBT_S, False
            self._authorizer.trust_until(-math.inf)

    def _trust(self) -> None:
        """Trusts the local access table until a poll is so overdue that a change may have been missed."""
        can_miss = self._can_miss and not self._has_given_up
        self._doubted_at = math.inf
        self._authorizer.trust_until(system.monotonic() + SPREAD_S if can_miss else math.inf)

    def _review_doubt(self, interval_s: float) -> None:
        """Decides after each polling interval whether calls must wait for the table to be confirmed.

        The timeout counts polls rather than elapsed time, because a pause of this process proves nothing
        about the placement group.
        """
        authorizer = self._authorizer
        if authorizer.awaits_leader:
            self._doubt_left_s -= interval_s
            if self._doubt_left_s <= 0:
                log.warning(
                    "access.unconfirmed: no answer from the placement leader for %g s; serving with"
                    " permissions of version %d",
                    DOUBT_S, self._version,
                )  # fmt: skip
                self._has_given_up = True
                self._trust()
        elif authorizer.is_in_doubt():
            self._doubt()
        else:
            self._trust()

    def peer_connected(self, node: int) -> None:
        """Polls for the access table when a peer connects.

        If the connection ends a partition, calls wait until the table is confirmed.

        The peer's shards may bring data written after a revocation that this node has missed.
        """
        core, members = self._core, self._core.addresses.placement
        reached = sum(each in (node, core.node) or core.driver.is_connected(each) for each in members)
        if self._is_unheard and node in members and 2 * reached > len(members):
            self._doubt()
        self._poll()

    def _confirmed(self, when: float) -> None:
        """Records that the local access table contains every change committed up to time `when`."""
        self._authorizer.heard_at = max(self._authorizer.heard_at, when)
        is_recent = system.monotonic() - when <= SPREAD_S  # an older answer may have sat through a pause
        if is_recent and (when >= self._doubted_at or self._has_given_up):
            self._has_given_up = False
            self._trust()

    # ---- the copy ----

    async def keep_stored(self) -> None:
        """Writes each new version of the access table to disk, until cancelled."""
        has_failed = False
        while await self._unstored.wait():
            self._unstored.clear()
            table = self._authorizer.table
            try:
                if table.version != self._stored:
                    await asyncio.to_thread(store_table, self._directory, table)
            except OSError as error:  # tried again after the next poll
                if not has_failed:
                    log.warning("access.not_stored version=%d: %s", table.version, error)
                has_failed = True
            else:
                self._stored, has_failed = table.version, False
                self._poll()

    def _poll(self) -> None:
        core = self._core
        poll = AccessPoll(self._version, self._stored, math.ceil(1e6 * system.monotonic()), self._is_unheard)
        others = (node.id for node in core.addresses.nodes() if poll.is_unheard)
        for node in {*core.addresses.placement, *others}:
            core.send(node, poll)

    def _receive(self, sender: int, message: AccessPoll | AccessUpdate) -> None:
        if isinstance(message, AccessPoll):
            self._polls[sender] = message
            self._polled.set()
            self._answer(sender, message)
            return
        authorizer = self._authorizer
        if message.base <= self._version <= message.version:
            now, is_new = system.monotonic(), message.version > self._version
            if is_new:
                before = authorizer.table if message.base else AccessTable()
                authorizer.use(AccessTable(message.version, before.changed(message.rows).rows))
            # A time from before a reboot may lie in the future.
            self._confirmed(min(now, message.asked_us / 1e6) - message.age_ms / 1000)
            if is_new:
                self._tell_others(sender, message)
            if self._stored != message.version:
                self._unstored.set()

    # ---- for other nodes ----

    def _tell_others(self, sender: int, update: AccessUpdate) -> None:
        """Relays an access table update to the other nodes.

        A link may be stalled without anyone noticing, and the update must arrive on it before the entries
        that follow.
        """
        for node in {each.id for each in self._core.addresses.nodes()} - {sender, self._core.node}:
            if self._polls.get(node, _NO_POLL).is_unheard:
                self._pass_on(node)
            elif update.base:
                # does not confirm the copy
                self._core.send(node, update._replace(asked_us=_NO_POLL.asked_us))

    def _answer(self, node: int, poll: AccessPoll) -> None:
        controller = self._core.controller
        if controller is not None and controller.leads and controller.replica.group.has_quorum():
            if poll.is_unheard:  # the node may be waiting for proof, and this leader may be deposed
                controller.replica.barrier(SPREAD_S, partial(self._after_barrier, node, poll))
            else:
                self._send_update(node, poll.asked_us)
        elif poll.is_unheard:
            self._pass_on(node)

    def _after_barrier(self, node: int, poll: AccessPoll, result: object) -> None:
        if not isinstance(result, RaftError):  # deferred: the driver is in the middle of its turn
            asyncio.get_running_loop().call_soon(self._send_update, node, poll.asked_us)

    def _pass_on(self, node: int) -> None:
        """Sends our access table and its age to a peer, if that can update or confirm the peer's copy."""
        poll, table = self._polls[node], self._authorizer.table
        has_news = (
            self._version > poll.version > 0 or self._authorizer.hears_leader
        )  # a first copy must be current
        if node != self._core.node and self._version >= max(poll.version, 1) and has_news:
            age_ms = math.ceil(1000 * min(system.monotonic() - self._authorizer.heard_at, _AGE_S_MAX))
            base, rows = (table.version, {}) if poll.version == table.version else (0, table.rows)
            self._core.send(node, AccessUpdate(base, table.version, rows, poll.asked_us, age_ms))

    # ---- on the placement leader ----

    def _send_update(self, node: int, asked_us: int) -> None:
        controller = self._core.controller
        if controller is None or not controller.leads:
            return
        table = controller.replica.state.access
        base = self._polls.get(node, _NO_POLL).version
        rows = table.since(base)
        if base <= table.version:
            base, rows = (0, table.rows) if rows is None else (base, rows)
            self._core.send(node, AccessUpdate(base, table.version, rows, asked_us))

    def behind(self, version: int) -> list[int]:
        """Returns the nodes that have not yet reported storing this version of the access table."""
        nodes = (node.id for node in self._core.addresses.nodes())
        return [node for node in nodes if node not in self._polls or self._polls[node].stored < version]

    async def spread(self, version: int, within_s: float) -> list[int]:
        """Sends out an access table version, waits for connected nodes, and returns those still behind."""
        core = self._core
        for node in self.behind(version):
            self._send_update(node, self._polls.get(node, _NO_POLL).asked_us)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while any(n == core.node or core.driver.is_connected(n) for n in self.behind(version)):
                    self._polled.clear()
                    await self._polled.wait()
        return self.behind(version)
