"""Planted bugs of reshapes: who decides, what a target begins with, when a source may go."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

RESHAPE_BUGS = (
    Bug(
        "start-without-state",
        "A starting node opens a new group that has no snapshot yet with an empty state.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "A node restarts after it created a target group of a plan, and before that group has a snapshot.",
        (
            Edit(
                "holdfast_node.node.local_replicas",
                "        self.waiting = {group: descriptors[group] for group in known"
                " if not self._is_independent(group)}\n",
                "        self.waiting = {}\n",
            ),
        ),
    ),
    Bug(
        "reads-ignore-seal",
        "A replica that has applied the seal of its group continues to answer reads.",
        "docs/internals/replication.md#reads, docs/internals/placement.md#splits-merges-and-moves",
        "A read waits at a replica of the old group while that applies the seal. By then the new group"
        " serves writes.",
        (
            Edit(
                "holdfast_node.shard.reads",
                "elif shard.moved is not None and read.level is not _ANY",
                "elif shard.moved is not None and read.level is _SESSION",
            ),
            Edit(
                "holdfast_node.shard.reads",
                "        if shard.moved is not None and read.level is not _ANY",
                "        if shard.moved is not None and read.level is _SESSION",
            ),
        ),
    ),
    Bug(
        "placement-judges-cancel",
        "A plan is removed as soon as its cancellation is requested, without an abort entry in the log of"
        " its deciding source.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "A plan is cancelled while its seal command is on its way. A comparison of the logs always shows it.",
        (
            Edit(
                "holdfast_node.placement.plan_steps",
                "    if not _is_aborted(plan, plan.decider, status):\n"
                "        return _ask(plan, plan.decider, status, AskAbort)\n",
                "    # No abort is requested.\n",
            ),
            Edit(
                "holdfast_node.placement.plan_steps",
                "        if not _is_aborted(plan, source, status):\n"
                "            return _ask(plan, source, status, AskUnseal)\n",
                "        if _is_sealed(plan, source, status):\n"
                "            return _ask(plan, source, status, AskUnseal)\n",
            ),
        ),
    ),
    Bug(
        "placement-judges-seal",
        "The map changes as soon as a seal was requested, even if it was not applied.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "A comparison of the logs always shows it. Clients notice it when the source has no leader.",
        (
            Edit(
                "holdfast_node.placement.plan_steps",
                "        decides = source is plan.decider\n        return NextSteps(\n",
                "        decides = source is plan.decider\n"
                "        if decides and any(known.applied for known in _reports_of(source, status)):\n"
                '            return NextSteps((Advance(Phase.RETIRE),), "sealed")\n'
                "        return NextSteps(\n",
            ),
        ),
    ),
    Bug(
        "half-a-state",
        "The target of a merge starts from the deciding source alone if the other source's seal is not"
        " applied yet.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "A replica is behind in one source of a merge, but not in the other.",
        (
            Edit(
                "holdfast_node.node.local_replicas",
                "        if deciding is None or len(sources) < 1 + len(deciding.others):\n",
                "        if deciding is None:\n",
            ),
        ),
    ),
    Bug(
        "copy-born-behind",
        "If a copied snapshot is newer than the seal, the new group starts at the snapshot's index instead"
        " of the seal's.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "A copy starts or restarts after the source was sealed and continued its log.",
        (
            Edit(
                "holdfast_node.node.learner",
                "        return (index, term) if sealed is None else (sealed.index, sealed.term)\n",
                "        return (index, term) if sealed is None else (index, term)\n",
            ),
        ),
    ),
    Bug(
        "copy-half-told",
        "A copied snapshot counts as if it were at its source's commit index. The copy never receives the"
        " entries between, and the new group is created without them.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "Writes continue while a snapshot is copied.",
        (
            Edit(
                "holdfast_raft.node.copy_sender",
                "            pull.copy,\n            info.index,\n            info.term,\n",
                "            pull.copy,\n            group.commit_index,\n"
                "            journal.term_at(group.commit_index) or 0,\n",
            ),
            Edit(
                "holdfast_raft.node.copy_sender",
                "        number = pull.number if",
                "        journal = group.journal\n        number = pull.number if",
            ),
        ),
    ),
    Bug(
        "copy-follows-uncommitted",
        "A copy receives entries of its source that are not committed yet.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "The source's leader, from which the copy reads, is cut off, and its last entries are replaced.",
        (
            Edit(
                "holdfast_raft.node.copy_sender",
                "        available = group.commit_index - pull.index\n",
                "        available = group.journal.last_index - pull.index\n",
            ),
        ),
    ),
    Bug(
        "plan-floor-missing",
        "The seal of an aborted plan is still applied. The leader that receives the command does not check"
        " for it either.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "A seal command of a placement leader arrives late, after the next placement leader has cancelled"
        " the plan.",
        (
            Edit(
                "holdfast_node.cache.seal",
                "        if seal.plan <= self.max_aborted_plan:\n",
                "        if seal.plan <= 0:\n",
            ),
            Edit(
                "holdfast_node.node.placement_agent",
                "        if replica.state.max_aborted_plan >= order.plan:\n",
                "        if replica.state.max_aborted_plan < 0:\n",
            ),
        ),
    ),
    Bug(
        "retries-not-carried",
        "A new group starts with the keys of its source, but without the results that detect repeated"
        " requests.",
        "docs/internals/state-machine.md#exactly-once, docs/internals/placement.md#splits-merges-and-moves",
        "The answer to a write is lost, its shard is split or moved, and the client repeats the request.",
        (
            Edit(
                "holdfast_node.cache.state",
                "        part._sessions = self._sessions.shared_copy()\n",
                "        # The results of repeated requests are not passed on.\n",
            ),
        ),
    ),
    Bug(
        "sources-dropped-early",
        "A plan is done, and its source groups are removed, as soon as all target groups exist, even if"
        " they have no snapshot yet.",
        "docs/internals/placement.md#splits-merges-and-moves",
        "A comparison of the disks always shows it. Otherwise a loss of power after the sources were"
        " removed.",
        (
            Edit(
                "holdfast_node.placement.plan_steps",
                "            if known is not None and known.has_own_snapshot:\n",
                "            if known is not None:  # existence is enough\n",
            ),
        ),
    ),
    Bug(
        "placement-outlives-its-seal",
        "A sealed placement group still accepts commands, and its leader still controls plans.",
        "docs/internals/decisions.md",
        "The placement group moves while other plans are running.",
        (
            Edit(
                "holdfast_node.placement.state",
                "        return self._moved() or _RULES[type(command)](self, command)\n",
                "        return _RULES[type(command)](self, command)\n",
            ),
            Edit(
                "holdfast_node.placement.replica",
                "self.group.is_leader and self.state.epoch > 0 and self.state.sealed is None\n",
                "self.group.is_leader and self.state.epoch > 0\n",
            ),
        ),
    ),
    Bug(
        "placement-goes-on-where-it-was",
        "After a move, the content of the new placement group still names the nodes of the old one.",
        "docs/internals/decisions.md",
        "The placement group moves.",
        (
            Edit(
                "holdfast_node.placement.group_handover",
                "    update_map(content, plan, when_ms=0)\n",
                "    content.step_epoch()  # and stays where it was\n",
            ),
        ),
    ),
    Bug(
        "placement-copies-forgotten",
        "Between the seal of the placement group and the first leader of the next one, no node requests"
        " copies.",
        "docs/internals/decisions.md",
        "The placement group moves, and one of its new nodes restarts before it has created its replica.",
        (
            Edit(
                "holdfast_node.node.placement_succession",
                "            if node not in holders:\n",
                "            if node < 0:\n",
            ),
        ),
    ),
)
