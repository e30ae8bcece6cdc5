"""A replica of the placement group, which runs PlacementState as a holdfast_raft state machine.

Only applied commands change the state. While there is no map, the leader proposes the first one. Below the
floor, and after its Seal is applied, the replica never `leads`, even if it is the leader of its Raft group.

state.py applies the commands, and controller.py carries out the plans.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from holdfast._shared.floor import LEVEL_MIN
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.proposals import Applied, ProposalDone
from holdfast_raft.errors import RaftError, Superseded
from holdfast_raft.platform.clock import Clock
from holdfast_raft.state_machine import Builder, Image, UnknownEntry

from holdfast_node.cache.encoding.commands import UnknownEntryError
from holdfast_node.cache.seal import SealCommand, Unseal
from holdfast_node.placement import commands
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.commands import Bootstrap, Command
from holdfast_node.placement.plan import Phase, Plan
from holdfast_node.placement.state import PlacementState
from holdfast_node.raft_group import BuilderAdapter, RaftGroup

logger = logging.getLogger(__name__)

PROPOSAL_WITHIN = 2.0

Done = Callable[[Any], None]
"""A callback that is called once, with the result or a RaftError."""


class PlacementReplica:
    """The placement group's implementation of holdfast_raft.state_machine.StateMachine."""

    def __init__(
        self,
        entry: MapEntry,
        bootstrap: Bootstrap | None,
        clock: Clock,
        *,
        state: PlacementState | None = None,
        sealing: Callable[[PlacementReplica], None] = lambda _: None,
    ) -> None:
        """Creates a replica without a Raft group, which `bind` provides later.

        Args:
            entry: The replica's group and nodes, in the form of a map entry.
            bootstrap: The command that creates the first map, or None if this replica never proposes it.
            clock: The source of monotonic time.
            state: The initial state derived from the previous placement group, or None to start empty.
            sealing: Called when a Seal has been applied, or restored from a snapshot.
        """
        self.entry = entry
        self.state = state or PlacementState()
        self._bootstrap = bootstrap
        self._bootstrapping = False
        self._clock = clock
        self._sealing = sealing
        self._has_reported_seal = False

    def __repr__(self) -> str:
        return f"<PlacementReplica {self.entry.group}: {self.state!r}>"

    def bind(self, group: RaftGroup, driver: object) -> None:  # noqa: ARG002 - part of LocalReplica
        """Attaches the replica to its Raft group, in the same synchronous call that creates the group."""
        self.group = group
        self._report_seal()

    @property
    def is_leader(self) -> bool:
        return self.group.is_leader

    @property
    def leads(self) -> bool:
        """Whether this replica leads the current placement group, with a map, at the floor or above."""
        return self._leads_map and self.state.level >= LEVEL_MIN

    @property
    def must_migrate(self) -> bool:
        """Whether this replica would lead if the cluster were not below the floor."""
        return self._leads_map and self.state.level < LEVEL_MIN

    @property
    def _leads_map(self) -> bool:
        return self.group.is_leader and self.state.epoch > 0 and self.state.sealed is None

    def barrier(self, within_s: float, done: Done) -> None:
        """Calls done(index) once a majority confirms this leader after the call, else done(RaftError)."""
        self.group.barrier(self._clock.monotonic() + within_s, done)

    def propose(self, command: Command, done: Done, deadline: float = 0.0) -> None:
        """Proposes a command, and calls `done` with its result or a RaftError.

        The proposal times out after `PROPOSAL_WITHIN` seconds or at `deadline`, whichever is later.
        """

        def outcome(what: Applied | RaftError) -> None:
            done(what if isinstance(what, RaftError) else what.result)

        deadline = max(deadline, self._clock.monotonic() + PROPOSAL_WITHIN)
        self.group.propose(commands.encode(command), None, deadline, outcome)

    def propose_seal_command(self, command: SealCommand, deadline: float, done: ProposalDone) -> None:
        """Proposes a Seal or an Abort of this group; see `RaftGroup.propose`."""
        if isinstance(command, Unseal):  # only merges unseal
            done(Superseded("the placement group is never merged"))
            return
        self.group.propose(commands.encode(command), None, deadline, done)

    def advance(self, plan: Plan, phase: Phase, when_ms: int, why: str, done: Done) -> None:
        """Proposes the command that moves a plan to `phase`."""
        self.propose(commands.Advance(plan.id, plan.phase, phase, when_ms, why), done)

    # ---- StateMachine ----------------------------------------------------------------------------------

    def apply(self, index: int, term: int, data: bytes, context: object | None) -> object:  # noqa: ARG002 - part of StateMachine
        try:
            result = self.state.apply_entry(data, (index, term))
        except UnknownEntryError as error:
            raise UnknownEntry(str(error)) from error
        self._report_seal()
        return result

    def _report_seal(self) -> None:
        if self.state.sealed is not None and not self._has_reported_seal:
            self._has_reported_seal = True
            self._sealing(self)

    def freeze(self) -> Image:
        return self.state.freeze()

    def builder(self) -> Builder:
        return BuilderAdapter(self.state.builder())

    def install(self, builder: Builder) -> None:
        assert isinstance(builder, BuilderAdapter), "install takes what builder() returned"
        self.state = PlacementState.restored(builder.inner)
        self._report_seal()

    def role_changed(self, leading: bool) -> None:  # noqa: ARG002 - part of StateMachine
        self._bootstrapping = False

    def received(self, sender: int, data: bytes) -> None: ...

    def turn(self) -> None:
        if self.state.epoch or self._bootstrapping or self._bootstrap is None or not self.group.is_leader:
            return
        self._bootstrapping = True
        self.propose(self._bootstrap, self._bootstrapped)

    def _bootstrapped(self, result: object) -> None:
        """Handles the result of a Bootstrap proposal, allowing a retry after a Raft error.

        A refusal is only logged, because a retry would be refused again.
        """
        if isinstance(result, Refusal):
            logger.error("the cluster's first map was refused: %s", result.message)
        else:
            self._bootstrapping = False

    def close(self) -> None: ...
