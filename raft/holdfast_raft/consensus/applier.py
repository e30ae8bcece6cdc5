"""Applies a group's committed entries to its state machine and answers the callers that wait for them.

Entries are applied one by one in log order, a bounded amount in each turn. If the proposer of an entry is on
this node, it receives the state machine's result. An entry that cannot be applied stops the replica: skipping
it would let the replicas differ (D16).
"""

from __future__ import annotations

import logging

from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.engine import REGULAR
from holdfast_raft.consensus.proposals import Applied, AppliedWaits, Proposal, Proposals, answer
from holdfast_raft.errors import StoppedMidway
from holdfast_raft.state_machine import why_not_applied

logger = logging.getLogger(__name__)

APPLY_BYTES_A_TURN = 2 * 1024 * 1024
APPLY_ENTRIES_A_TURN = 64
APPLY_SECONDS_A_TURN = 0.01
"""How long a replica that is catching up applies entries before the loop may send heartbeats again."""
_new = tuple.__new__  # the constructor of a named tuple takes three times as long


class Applier:
    """Applies one group's committed entries.

    Attributes:
        proposals: The entries that this node has proposed and not yet applied.
        waits: The callers that wait until an index is applied.
    """

    def __init__(self, group: GroupView, node: GroupContext) -> None:
        self.proposals = Proposals()
        self.waits = AppliedWaits()
        self._group = group
        self._node = node

    def apply(self) -> int:
        """Applies as many committed entries as one turn allows, and returns their size in bytes."""
        group, proposals, now = self._group, self.proposals, self._node.clock.monotonic
        engine, journal = group.engine, group.journal
        applied_bytes, last_index = 0, engine.applied_index + APPLY_ENTRIES_A_TURN
        until = now() + APPLY_SECONDS_A_TURN
        while (index := engine.applied_index + 1) <= engine.commit_index:
            at = index - journal.base_index
            command, term = journal.commands[at], journal.terms[at]
            if applied_bytes and (
                index > last_index or applied_bytes + len(command) > APPLY_BYTES_A_TURN or now() >= until
            ):
                self._node.mark_log(group)
                break
            proposal = proposals.pop(index, term) if proposals.count else None
            result: object = None
            if command[:1] == REGULAR:
                try:
                    result = group.machine.apply(index, term, command[1:], proposal and proposal.context)
                except Exception as error:
                    logger.exception("group %d: entry %d cannot be applied", group.id, index)
                    why = why_not_applied(error)
                    self._fail(f"entry {index} of term {term} cannot be applied: {why}", proposal)
                    return 0
            engine.applied_index = index  # before any callback runs (D16)
            if proposal is not None:
                answer(proposal.done, _new(Applied, (index, term, result)))
            applied_bytes += len(command)
            if group.stopped:
                return 0
        if self.waits.heap:
            self.waits.reached(engine.applied_index)
        return applied_bytes

    def _fail(self, why: str, proposal: Proposal | None) -> None:
        self._group.stop(why)  # first: the callbacks below must not read a half-applied entry
        if proposal is not None:
            answer(proposal.done, StoppedMidway("the replica stopped at this entry"))
