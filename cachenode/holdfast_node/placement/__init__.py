"""Placement: which nodes hold which shards, and how that changes.

One Raft group, the placement group, replicates the cluster's nodes, namespaces, shards and plans (state.py).
Its leader runs the controller, which collects reports from all nodes, decides what to change (policies/) and
carries plans out (controller.py, plan_steps.py).

A plan ends its source groups and starts target groups with new ids. Its phases:

    PREPARE  Nodes that hold no replica of the source copy it and follow its log.
             Ends when all copies are on disk and close behind the source.
    SEAL     The leader of the source proposes a Seal, the last entry that takes effect there.
             Every node starts its target replicas in the call that applies the Seal. Clients are sent to
             the targets and wait until these have a leader.
             Ends when the placement leader learns that the last source has applied its Seal.
    RETIRE   The shard map now contains the targets instead of the sources.
             Ends when each target replica has a snapshot of its own, so that it no longer needs the source's
             files.
    DONE     Nodes remove their replicas of the sources.

- Split: one source, two targets on the same nodes. Nothing is copied.
- Merge: two sources on the same nodes, one target. The sources are sealed in the order of their ids, and the
  Seal of the last one decides. An operator's merge that cannot start yet is queued (queued_merges.py).
- Move: one source, one target on other nodes. A copy becomes a target replica when it has followed the log up
  to the Seal.
- Move of the placement group: as any move, except that its Seal changes the map and enters RETIRE
  immediately. The log that would record these steps ends with the Seal (group_handover.py).

A plan in PREPARE or SEAL can be cancelled: the leader of the last source proposes an Abort. If the log
contains the Seal first, the plan continues in RETIRE. Otherwise the other source of a merge is released by an
Unseal, and the plan is CANCELLED.

Every step is safe to retry, by this placement leader or the next one:
- Group and plan ids are never reused. A late order finds its work done, or its plan aborted, and changes
  nothing.
- A source's log accepts either the Seal or the Abort of a plan, never both.
- A command that advances a plan names the phase that it leaves. The second one changes nothing.
"""
