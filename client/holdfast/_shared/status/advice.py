"""The severity and the advice for each kind of problem, for the console and `cluster health`."""

from __future__ import annotations

import re
from typing import Final

from holdfast._shared.status.problems import Problem

CRITICAL, WARNING, NOTICE = "critical", "warning", "notice"
"""The severities, which match Finding.Severity in cluster.proto."""

# Each table lists causes before their effects. Words in braces are fields of the problem.
_CRITICAL: Final = {
    "conflict": "Keep all data directories. `holdfast cluster check` compares the replicas.",
    "disk-fault": (
        "Check the disk, its mount and the kernel's log, and do not stop any other node. If the disk is lost"
        " for good, stop node {node} so that its replicas are replaced."
    ),
    "no-majority": (
        "Start these nodes, or repair the network. If they are lost for good, `holdfast recover plan` shows"
        " what a recovery would lose."
    ),
    "no-quorum": (
        "`holdfast shard show {group}` lists the shard's other nodes. Check them, and the network to them."
    ),
    "no-leader": (
        "An election takes a few seconds. If it takes longer, check that the nodes in"
        " `holdfast shard show {group}` reach each other."
    ),
    "disk-full": (
        "Delete keys or a namespace, or free space, but do not delete files in the data directory. The node"
        " resumes automatically."
    ),
    "no-redundancy": (
        "Do not stop any node. `holdfast plan explain` shows what the planner waits for, such as more nodes."
        " If you intend to have so few replicas, lower the `--replicas` of the namespace."
    ),
    "source-fenced": (
        "Repair the mirror's workers, or the link to them. If the mirror is lost, and was not promoted,"
        " `holdfast mirror promote {namespace} --force` lifts the fence."
    ),
}
_WARNINGS: Final = {
    "node-down": (
        "Start the node or repair the network to it, and do not stop any other node. If it is lost for good,"
        " `holdfast plan explain` shows how its replicas are replaced. If its service is running, read its"
        " log."
    ),
    "node-crashing": (
        "`holdfast cluster events --node {node}` shows when. Read the node's log before those times, and"
        " check the kernel's log for out-of-memory kills. This finding ends an hour after the crashes."
    ),
    "link-broken": (
        "Repair the network between these nodes. Until then, do not stop any other node, because shards"
        " depend on the nodes that reach both."
    ),
    "node-starved": (
        "Its load looks low, but its calls are slow. Look for other busy processes on its host, a CPU quota,"
        " swapping, or a busy hypervisor. Give each node a core."
    ),
    "node-silent": "It may be starting, overloaded or suspended. Check its machine and its log.",
    "node-cut-off": (
        "Check the network to its peer port. Until it works, nodes that can reach all others take over as"
        " leaders."
    ),
    "replicas-pending": (
        "The planner adds the missing replicas on nodes that are up and not cordoned. Do not stop any node"
        " until it has finished. See `holdfast plan explain`."
    ),
    "host-crowded": (
        "Do not stop that host. The planner moves replicas to other hosts if it can: see"
        " `holdfast plan explain`. Surviving the loss of any host takes at least three hosts, or four for"
        " four replicas."
    ),
    "host-needed": (
        "Do not stop any host until these nodes are back or replaced. The planner never gives one host the"
        " majority of a shard, so a replacement may have to wait for another host: see `holdfast plan"
        " explain`."
    ),
    "replica-stopped": "Read the log of node {node}, and remove the cause. Then restart the node.",
    "disk-low": "Delete keys or a namespace, free space on its disk or enlarge it, or add a node.",
    "memory-full": "Delete keys, give the node more memory, or add a node. See `holdfast node show {node}`.",
    "memory-high": "Look for other processes on its machine, give the node more memory, or add a node.",
    "insecure": "Require TLS, and enable access control. `holdfast auth status` shows whether it is enabled.",
    "certificate": "Replace the files. The node reads them without a restart.",
    "client-certificate": (
        "Renew the certificate, and make the client use the new one. This finding ends when the client"
        " connects to node {node} with it, or 25 hours after the old one was last used."
    ),
    "token-expiry": (
        "`holdfast token list` shows which one. Replace the token and revoke the old one, or extend the"
        " signing key."
    ),
    "access-table-full": (
        "Once it is full, new tokens and revocations are refused. Revoke unused tokens, and remove the"
        " revocations of expired certificates: see `holdfast token list` and `holdfast certs revoked`."
    ),
    "table-full": (
        "This limit cannot be raised. Remove what you no longer need, or move some of it to another"
        " namespace or cluster."
    ),
    "connections-high": (
        "Look for a client that leaks connections. Otherwise raise `connections_max` and the limit on open"
        " files, or add a node."
    ),
    "access": "Unless a restore is the cause, see `holdfast auth status` and the log of node {node}.",
    "rollout-aborted": (
        "`holdfast rollout undo {job} -n {namespace}` restores the earlier values on all devices."
        " `holdfast rollout abort {job} -n {namespace}` keeps the new ones, and ends this finding."
    ),
    "rollout-waits": (
        "`holdfast rollout status {job} --devices unknown -n {namespace}` lists the devices. If the change"
        " has harmed them, run `holdfast rollout undo {job} -n {namespace}`. If they are off for another"
        " reason, run `holdfast rollout excuse {job} DEVICE -n {namespace}`."
    ),
    "groups-frozen": (
        "Writes that would change a device's groups or defaults are refused. Upgrade all nodes and workers,"
        " and run `holdfast cluster upgrade --finalize`, or roll back."
    ),
    "worker-lost": (
        "Read its log, and start it again. Other workers take its jobs if they can: see `holdfast job list`."
        " This finding ends when a worker starts, or after 15 minutes."
    ),
    "job-failing": "`holdfast job show {job} -n {namespace}` has the details.",
    "job-unsafe": (
        "If the finding names a risk, run the command that created the job again, with `--replace`. The job"
        " then refuses that risk, unless you add `--accept RISK`. `holdfast job show {job} -n {namespace}`"
        " prints its settings."
    ),
    "job-lags": "Check its destination and its worker: `holdfast job show {job} -n {namespace}`.",
    "mirror-behind": (
        "A promotion now would lose changes. `holdfast mirror status {namespace}` shows the cause."
    ),
    "set-aside": (
        "The destination has refused these changes, and they stay set aside until you act. `holdfast job"
        " list -n {namespace}` shows the job, if the consumer has one."
    ),
    "queue-full": (
        "Repair the consumer, or give it a larger queue. See `holdfast consumer list -n {namespace}`."
    ),
    "queue-stuck": (
        "Start the consumer. If it is not needed, drop it. See `holdfast consumer list -n {namespace}`."
    ),
    "at-limit": "Raise the limit, or tell the namespace's owner. See `holdfast namespace show {namespace}`.",
    "near-limit": "Raise the limit, or delete keys. See `holdfast namespace show {namespace}`.",
    "shard-full": (
        "The shard refuses writes that do not fit. Raise the `--budget` of the namespace, or split the"
        " shard: `holdfast shard split {group} --middle`."
    ),
    "index-missing": (
        "Queries and rollouts stay correct, but read whole shards. Give the node more memory, add a node,"
        " raise the quota if it is named, or index fewer paths. The index comes back by itself."
    ),
    "session-table-full": (
        "Wait: the record of an idempotency key expires after 105 s, and that of a request id within 10"
        " minutes. Programs that make their own request ids must raise `answered_below`. A split frees"
        " nothing, because both parts keep the table."
    ),
    "idempotency-rate": (
        "A shard accepts about 1,600 such writes a second, and half as many for 105 s after a burst. Send"
        " bulk loads with request ids, as the SDK and the packages do. For a sustained load, split the shard"
        " or use a namespace with more shards."
    ),
    "replica-lags": (
        "If the node has just restarted, the replica will catch up. Otherwise check the disk and the CPU of"
        " node {node}."
    ),
    "clock": "Repair the time synchronization of its machine.",
    "plan-overdue": "`holdfast plan list` shows what it waits for.",
    "drain-stuck": (
        "`holdfast node show {node}` lists what holds it up. `holdfast node uncordon {node}` ends the drain."
    ),
    "shard-clock": (
        "Most clocks were set back, and a shard's time cannot follow them. New times in device documents are"
        " ahead by as much, and the gap shrinks by 14 minutes a day. Check the time synchronization."
    ),
    "backup-old": "Find out why the scheduled backup fails, and make one now.",
}
_NOTICES: Final = {
    "unchecked": "",
    "few-replicas": (
        "Add nodes or hosts, or lower the `--replicas` of the namespace. See `holdfast plan explain`."
    ),
    "spread": "`holdfast plan explain` shows why the planner has not moved them.",
    "upgrade-unfinished": (
        "`holdfast cluster upgrade` shows what is left to do. Once you no longer want to roll back, run"
        " `holdfast cluster upgrade --finalize`."
    ),
    "planner-paused": "Once the reason for the pause is gone, run `holdfast plan resume --all`.",
    "job-paused": "Resume or delete it. See `holdfast job show {job} -n {namespace}`.",
    "node-expected": "Start the node. If it is no longer needed, run `holdfast node remove {node}`.",
    "node-draining": (
        "Once it has no replicas left, run `holdfast node remove {node}`. `holdfast plan explain` shows what"
        " the drain waits for, and `holdfast node uncordon {node}` ends it."
    ),
    "leftover-data": "Delete the folder once you are sure that the cluster has all its data.",
}
ADVICE: Final = _CRITICAL | _WARNINGS | _NOTICES
"""The advice for each kind of problem, with the most severe kinds first."""
_NEEDS_PLACEMENT: Final = re.compile(
    r"`holdfast (?!recover plan|shard show|node show|cluster (events|check))"
)
"""Matches every command but those that work without the placement group."""
_RANKS: Final = {kind: rank for rank, kind in enumerate(ADVICE)}


def rank_of(problem: Problem) -> int:
    """Returns the sort key that lists problems by severity."""
    return _RANKS.get(problem.kind, len(_CRITICAL))


def severity_of(problem: Problem) -> str:
    """Returns a problem's severity. A kind that only a newer node knows counts as a warning."""
    return CRITICAL if problem.kind in _CRITICAL else NOTICE if problem.kind in _NOTICES else WARNING


def advice_for(problem: Problem, *, has_placement: bool = True) -> str:
    """Returns the advice for a problem, with commands in backticks, or "" for an unknown kind.

    While the placement group is unavailable, the sentences with commands that need it are left out.
    """
    sentences = re.split(r"(?<=\.) ", ADVICE.get(problem.kind, ""))
    useful = [each for each in sentences if has_placement or not _NEEDS_PLACEMENT.search(each)]
    return " ".join(useful).format(**problem._asdict())
