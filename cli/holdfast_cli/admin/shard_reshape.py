"""`holdfast shard split|merge|move|transfer-leader`: the commands that change shards.

The first three start a plan. The cluster carries it out whether or not the command waits for it.
"""

from __future__ import annotations

import click

from holdfast_cli.admin.overview import find_group, read_overview
from holdfast_cli.admin.plan_output import print_plan, report_plan
from holdfast_cli.admin.waiting import wait_option
from holdfast_cli.calls import Work, call_admin, sendable
from holdfast_cli.commands import (
    EXIT_REFUSED,
    CommandError,
    Options,
    cluster_options,
    dry_run_option,
    note,
    subcommand,
)
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import parse_bytes, print_result
from holdfast_cli.parameters import HASH_BOUND, ID, NODE_IDS

_SPLIT = """
# Split shard 2, so that the keys from device/5 onwards go to a new shard
$ holdfast shard split 2 --at device/5

# Split it into two halves of equal size, or of equal load
$ holdfast shard split 2 --middle
$ holdfast shard split 2 --by-load

# In a hashed namespace, move the hashes from 80... onwards to a new shard
$ holdfast shard split 4 --at-hash 80

# Show the shards that a split would create
$ holdfast shard split 2 --middle --dry-run
"""

_MERGE = """
# Merge shard 2 and its neighbour 3
$ holdfast shard merge 2 3
"""

_MOVE = """
# Move shard 2 to nodes 1, 2 and 4, and make node 1 the leader
$ holdfast shard move 2 --to 1,2,4

# Move only its replica on node 3 to node 4
$ holdfast shard move 2 --from 3 --to 4

# Move the placement group; `holdfast cluster status` prints its id
$ holdfast shard move 1 --to 2,3,4

# Start a move without waiting for it
$ holdfast shard move 2 --from 3 --to 4 --no-wait -o json | jq .id
"""

_TRANSFER = """
# Make the most caught-up follower of shard 2 the leader
$ holdfast shard transfer-leader 2

# Make node 3 the leader
$ holdfast shard transfer-leader 2 --to 3
"""


def register(group: click.Group) -> None:
    subcommand(group, "split", _SPLIT)(split)
    subcommand(group, "merge", _MERGE)(merge)
    subcommand(group, "move", _MOVE)(move)
    subcommand(group, "transfer-leader", _TRANSFER)(transfer_leader)


def _start(
    options: Options, start: Work[pb.SplitShardResponse | pb.MergeShardsResponse | pb.MoveShardResponse],
    shards: tuple[int, ...], next_step: str, *, wait: bool, dry_run: bool,
) -> None:  # fmt: skip
    """Starts a plan and prints it, first waiting for it to end if `wait` is set.

    `shards` has the ids that the user gave. `next_step` is the advice to print after a refusal.
    """
    if_unknown = "`holdfast plan list` and `holdfast plan history` show whether it has started"
    started = call_admin(options, start, writes=not dry_run, next_step=next_step, if_unknown=if_unknown)
    sources = [source.group for source in started.plan.sources]
    if not set(shards) <= set(sources):
        note(f"ids have changed: the plan is for {' and '.join(f'shard {each}' for each in sources)}")
    for warning in getattr(started, "warnings", ()):
        note(f"warning: {warning}")
    if dry_run:
        print_plan(options, started.plan, dry_run=True)
    else:
        report_plan(options, started.plan, wait=wait, wanted="done")


@click.argument("shard", type=ID)
@click.option("--at", metavar="KEY", help="Start the new shard at this key.")
@click.option(
    "--at-hash", type=HASH_BOUND, help="In a hashed namespace: start the new shard at this hash, in hex."
)
@click.option("--middle", is_flag=True, help="Split into two parts of about the same size.")
@click.option("--by-load", is_flag=True, help="Split into two parts of about the same load.")
@wait_option()
@dry_run_option
@cluster_options
def split(
    options: Options, shard: int, at: str | None, at_hash: bytes | None, middle: bool, by_load: bool,
    wait: bool, dry_run: bool,
) -> None:  # fmt: skip
    """Splits a shard in two.

    Both parts stay on the same nodes, so no data is copied. Writes to the shard pause for a moment. Keys that
    belong to the same unit (see `holdfast namespace create --unit`) are never separated.
    """
    if (at is not None) + (at_hash is not None) + middle + by_load != 1:
        raise click.UsageError("give one of --at KEY, --at-hash HEX, --middle, --by-load")
    key = parse_bytes(at) if at is not None else None
    if key == b"":
        raise click.UsageError("--at: cannot split at the empty key, the first of all keys")
    with sendable():
        request = pb.SplitShardRequest(group=shard, middle=True, dry_run=dry_run)
    if key is not None:  # each of these replaces `middle`, which is in the same oneof
        request.key = key
    elif at_hash is not None:
        request.place = at_hash
    elif by_load:
        request.by_load = True
    next_step = f"`holdfast shard show {shard}` shows its key range, `holdfast plan list` the running plans"
    _start(options, lambda admin: admin.split_shard(request), (shard,), next_step, wait=wait, dry_run=dry_run)


@click.argument("shard", type=ID)
@click.argument("other", type=ID)
@wait_option()
@dry_run_option
@cluster_options
def merge(options: Options, shard: int, other: int, wait: bool, dry_run: bool) -> None:
    """Merges two neighbouring shards.

    You can give SHARD and OTHER in either order. The cluster first waits for other plans of these shards, and
    moves one to the nodes of the other if necessary. The planner leaves them alone meanwhile. A merge that
    cannot start within an hour is cancelled.
    """
    if shard == other:
        raise click.UsageError("SHARD and OTHER are the same shard; give two neighbours")
    next_step = "`holdfast shard list` shows the neighbours and their nodes"
    _start(
        options,
        lambda admin: admin.merge_shards(pb.MergeShardsRequest(group=shard, other=other, dry_run=dry_run)),
        (shard, other), next_step, wait=wait, dry_run=dry_run,
    )  # fmt: skip


@click.argument("shard", type=ID)
@click.option(
    "--to", "to_nodes", type=NODE_IDS, required=True,
    help="All nodes that will hold the shard, of which the first becomes the leader. With --from, give one.",
)  # fmt: skip
@click.option("--from", "from_node", type=ID, help="Move only the replica on this node.")
@wait_option()
@dry_run_option
@cluster_options
def move(
    options: Options, shard: int, to_nodes: tuple[int, ...], from_node: int | None, wait: bool, dry_run: bool
) -> None:
    """Moves a shard to other nodes.

    The shard continues to serve reads and writes while its data is copied.

    SHARD may also be the id of the placement group. That id changes with every move.
    """
    if from_node is not None and len(to_nodes) != 1:
        raise click.UsageError("--from needs one node in --to, such as --from 3 --to 4")
    if from_node is not None and from_node == to_nodes[0]:
        raise click.UsageError("--from and --to are the same node")
    with sendable():
        request = (
            pb.MoveShardRequest(group=shard, nodes=to_nodes, dry_run=dry_run)
            if from_node is None
            else pb.MoveShardRequest(group=shard, from_node=from_node, to_node=to_nodes[0], dry_run=dry_run)
        )
    next_step = f"`holdfast node list` shows the nodes, `holdfast shard show {shard}` the current replicas"
    _start(options, lambda admin: admin.move_shard(request), (shard,), next_step, wait=wait, dry_run=dry_run)


@click.argument("shard", type=ID)
@click.option("--to", "to_node", type=ID, help="The new leader. Default: the most caught-up follower.")
@dry_run_option
@cluster_options
def transfer_leader(options: Options, shard: int, to_node: int | None, dry_run: bool) -> None:
    """Transfers the leadership of a shard to another replica.

    The command returns once the new leader has taken over.

    If the transfer leaves the leaders unbalanced, the planner may undo it immediately. To prevent that, run
    `holdfast plan pause balance` first.
    """
    if dry_run:
        _print_transfer(options, shard, to_node)
        return
    timeout_s = options.timeout_s
    with sendable():
        request = pb.TransferLeaderRequest(
            group=shard, to_node=to_node or 0, timeout_ms=int(timeout_s * 1000)
        )
    answer = call_admin(
        options, lambda admin: admin.transfer_leader(request, timeout_s=timeout_s + 1), writes=True,
        next_step=f"`holdfast shard show {shard}` shows its replicas",
    )  # fmt: skip
    leader, shard = answer.leader, answer.group or shard
    print_result(options, {"shard": shard, "leader": leader}, f"node {leader} leads shard {shard}")


def _print_transfer(options: Options, shard: int, to_node: int | None) -> None:
    """Prints what a leadership transfer would do, given the current state of the replicas."""
    overview = read_overview(options)
    group = find_group(options, overview, shard)
    shard = group.group
    own = overview.replicas_of(group)
    leader = next((entry.node for entry in own if entry.role == "leader"), None)
    followers = [entry for entry in own if entry.role == "follower"]
    best = max(followers, key=lambda e: (e.status.applied_index, -e.node), default=None)
    chosen = to_node or (best.node if best else None)
    if chosen is None:
        raise CommandError(f"no follower of shard {shard} answers")
    if chosen not in {replica.node for replica in group.replicas}:
        nodes = ", ".join(str(replica.node) for replica in group.replicas)
        raise CommandError(
            f"node {chosen} has no replica of shard {shard}; the replicas are on nodes {nodes}"
        )
    if any(node.id == chosen and node.state == node.STATE_DOWN for node in overview.nodes):
        raise CommandError(f"node {chosen} is down: start it, or choose another node", EXIT_REFUSED)
    text = f"would transfer the leadership of shard {shard} from node {leader or 'unknown'} to node {chosen}"
    document = {"shard": shard, "leader": leader, "to": chosen, "dry_run": True}
    print_result(options, document, f"{text}; nothing was changed")
