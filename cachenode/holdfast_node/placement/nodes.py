"""How nodes join, change and leave.

Invariants:
- An id belongs to one incarnation forever. A node with a new data directory is a new node, and the node that
  had its address before is marked gone.
- No two members share an address.

Whether a node is up is not stored; see policies/reported_loads.py.
"""

from __future__ import annotations

from collections.abc import Collection

from holdfast._shared import host_port
from holdfast._shared.text import count_text
from holdfast.errors import Reason

from holdfast_node.config import NODES_MAX
from holdfast_node.placement.cluster import START_OR_RECOVER, WEIGHT_DEFAULT, Node, Refusal, ids
from holdfast_node.placement.commands import AddNode, JoinNode, RemoveNode, SetNode
from holdfast_node.placement.content import Answer, Content, Result

NODE_ID_MAX = 65_535
WEIGHT_MAX = 10_000
LABELS_MAX = 64
TEXT_BYTES_MAX = 256


# ---- joining -------------------------------------------------------------------------------------------


def join(content: Content, c: JoinNode) -> Result:
    """Applies JoinNode. A returning node keeps its id, and a new node is assigned one."""
    refusal = _fields_refusal(c.address, c.zone, c.labels, c.weight)
    if refusal is None and not c.incarnation:
        refusal = Refusal(
            Reason.INVALID, "the node has no incarnation, which means no data directory", "incarnation"
        )
    if refusal is not None:
        return refusal
    known = _known(content, c)
    if isinstance(known, Refusal):
        return known
    occupant = content.at_address(c.address)
    if known is not None:
        return _came_back(content, c, known, occupant)
    return _join_new(content, c, occupant)


def _join_new(content: Content, c: JoinNode, occupant: Node | None) -> Result:
    """Admits a node with a new data directory. `occupant` is the node already known at its address."""
    if c.program_level < content.level:
        return Refusal(Reason.CONDITION_FAILED, too_old(c.program_level, content.level), "program_level")
    if occupant is not None and occupant.expected:
        return _arrived(content, c, occupant)
    refusal = _capacity_refusal(content)
    if refusal is not None and occupant is None:
        return refusal
    if occupant is not None:
        content.nodes[occupant.id] = occupant._replace(gone=True)
    new = Node(0, c.address, c.http, c.zone, c.labels, c.weight or WEIGHT_DEFAULT, c.incarnation)
    node = _give_id(content, new._replace(peer_port=c.peer_port))
    instead = (
        f" and replaces node {occupant.id}, whose data directory is lost" if occupant is not None else ""
    )
    return Answer(content.step_epoch(), f"node {node.id} has joined{instead}", node=node)


def too_old(program_level: int, level: int) -> str:
    """Returns the error message for a release that is too old to join."""
    return (
        f"the cluster uses feature level {level}, and this program knows levels up to {program_level}:"
        " install the release that the other nodes run"
    )


def _known(content: Content, c: JoinNode) -> Node | Refusal | None:
    """Returns the existing record of a joining node, None if the node is new, or a refusal."""
    node = next((n for n in content.nodes.values() if n.incarnation == c.incarnation), None)
    if node is None and c.node:
        claimed = content.nodes.get(c.node)
        if claimed is None:
            return Refusal(
                Reason.CONDITION_FAILED,
                f"node {c.node} was removed from this cluster. To join as a new node, start it with a new"
                " data directory, and keep the old one",
                "node",
            )
        # A node from the configuration: its incarnation is unknown until it first joins.
        node = claimed if not claimed.incarnation and not claimed.expected else None
    if node is not None and node.gone:
        return Refusal(
            Reason.CONDITION_FAILED,
            f"node {node.id} was replaced when another node joined at {node.address}. To join as a new"
            " node, start it with a new data directory, and keep the old one",
            "incarnation",
        )
    if node is not None and c.node not in (0, node.id):
        return Refusal(
            Reason.INVALID, f"this data directory belongs to node {node.id}, not to node {c.node}", "node"
        )
    return node


def _came_back(content: Content, c: JoinNode, known: Node, occupant: Node | None) -> Result:
    """Updates the addresses of a returning node.

    Its zone, labels and weight are kept, because only operators change them after the first join.
    """
    if occupant is not None and occupant.id != known.id:
        if not content.level or occupant.expected:
            return address_taken(c.address, occupant.id)
        # The two nodes swap addresses. If the other node is really elsewhere, it reports that itself.
        content.nodes[occupant.id] = occupant._replace(
            address=known.address, http=known.http, peer_port=known.peer_port
        )
    node = known._replace(
        address=c.address, http=c.http or known.http, incarnation=c.incarnation, peer_port=c.peer_port
    )
    if node == known:
        return Answer(content.epoch, f"node {node.id} is known", changed=False, node=node)
    content.nodes[node.id] = node
    # The cluster metadata does not contain the incarnation.
    if node._replace(incarnation=0) != known._replace(incarnation=0):
        content.step_epoch()
    return Answer(content.epoch, f"node {node.id} is at {node.address}", node=node)


def address_taken(address: str, node: int) -> Refusal:
    """Builds the refusal for a node that rejoins with another node's address."""
    return Refusal(
        Reason.CONDITION_FAILED,
        f"{address} is the address of node {node}: use another one, or remove that node first",
        "address",
    )


def _arrived(content: Content, c: JoinNode, expected: Node) -> Result:
    node = expected._replace(
        http=c.http,
        zone=expected.zone or c.zone,
        labels=tuple(sorted((dict(c.labels) | dict(expected.labels)).items())),
        incarnation=c.incarnation,
        expected=False,
        peer_port=c.peer_port,
    )
    content.nodes[node.id] = node
    return Answer(content.step_epoch(), f"node {node.id} has joined", node=node)


def _give_id(content: Content, node: Node) -> Node:
    node = node._replace(id=content.next_node)
    content.next_node += 1
    content.nodes[node.id] = node
    return node


def _capacity_refusal(content: Content) -> Refusal | None:
    living = sum(not node.gone for node in content.nodes.values())
    if living >= NODES_MAX:
        return Refusal(
            Reason.CONDITION_FAILED,
            f"the cluster has {living} nodes, which is the limit: remove one that is not needed",
        )
    if content.next_node > NODE_ID_MAX:
        return Refusal(Reason.CONDITION_FAILED, f"all {NODE_ID_MAX} node ids are used")
    return None


def _fields_refusal(
    address: str, zone: str, labels: tuple[tuple[str, str], ...], weight: int
) -> Refusal | None:
    host, port = host_port.split(address)
    if not host or not port.isascii() or not port.isdigit():
        return Refusal(Reason.INVALID, f"{address!r} is not HOST:PORT", "address")
    if weight > WEIGHT_MAX:
        return Refusal(Reason.INVALID, f"weight must be 0..{WEIGHT_MAX}, not {weight}", "weight")
    if len(labels) > LABELS_MAX:
        return Refusal(Reason.INVALID, f"at most {LABELS_MAX} labels, not {len(labels)}", "labels")
    for text in (address, zone, *(text for label in labels for text in label)):
        if len(text.encode()) > TEXT_BYTES_MAX:
            return Refusal(
                Reason.INVALID, f"{text[:20]!r}... is longer than {TEXT_BYTES_MAX} bytes", "labels"
            )
    return None


# ---- commands of the operator --------------------------------------------------------------------------


def add(content: Content, c: AddNode) -> Result:
    """Registers a node before it joins."""
    occupant = content.at_address(c.address)
    refusal = _fields_refusal(c.address, c.zone, c.labels, c.weight)
    if refusal is None and occupant is not None and not occupant.expected:
        refusal = Refusal(
            Reason.CONDITION_FAILED,
            f"{c.address} is node {occupant.id}'s address; a node that lost its data directory need not be"
            " added: start it empty, and run `holdfast node replace`",
            "address",
        )
    if refusal is None and occupant is None:
        refusal = _capacity_refusal(content)
    if refusal is not None:
        return refusal
    wanted = Node(0, c.address, "", c.zone, c.labels, c.weight or WEIGHT_DEFAULT, expected=True)
    if occupant is not None:
        node = wanted._replace(id=occupant.id)
        content.nodes[node.id] = node
    else:
        node = _give_id(content, wanted)
    return Answer(
        content.epoch,
        f"node {node.id} is expected: install or start it at {c.address}",
        changed=node != occupant,
        node=node,
    )


def set_node(content: Content, c: SetNode) -> Result:
    """Changes a node's settings."""
    node = content.nodes.get(c.node)
    if node is None:
        return unknown_node(content, c.node, "node")
    labels = {name: value for name, value in node.labels if name not in c.drop_labels} | dict(c.set_labels)
    changed = node._replace(
        cordoned_until_ms=node.cordoned_until_ms if c.cordoned_until_ms is None else c.cordoned_until_ms,
        draining=node.draining if c.draining is None else c.draining,
        weight=node.weight if c.weight is None else c.weight,
        zone=node.zone if c.zone is None else c.zone,
        labels=tuple(sorted(labels.items())),
    )
    refusal = _fields_refusal(changed.address, changed.zone, changed.labels, changed.weight)
    if refusal is not None:
        return refusal
    content.nodes[node.id] = changed
    if changed.zone != node.zone:
        content.step_epoch()
    return Answer(content.epoch, _changes(content, node, changed), changed=changed != node, node=changed)


def _changes(content: Content, before: Node, after: Node) -> str:
    """Describes the changes to a node, for the operator."""
    changes = [
        f"{name}: {getattr(before, name)!r} -> {getattr(after, name)!r}"
        for name in ("weight", "zone", "labels")
        if getattr(before, name) != getattr(after, name)
    ]
    if before.cordoned_until_ms != after.cordoned_until_ms:
        changes.append("cordoned" if after.cordoned_until_ms else "no longer cordoned")
    if before.draining != after.draining:
        replicas = count_text(len(content.groups_on(after.id)), "replica")
        changes.append(
            f"its {replicas} will be moved to other nodes" if after.draining else "no longer drained"
        )
    return f"node {after.id}: " + ("; ".join(changes) or "no change")


def remove(content: Content, c: RemoveNode) -> Result:
    """Removes a node that holds no replica."""
    refusal = removal_refusal(content, c.node)
    if refusal is not None:
        return refusal
    node = content.nodes.pop(c.node)
    if not node.expected:
        content.step_epoch()
    return Answer(content.epoch, f"node {node.id} is removed; its id is never reused", node=node)


def removal_refusal(content: Content, node: int, down: Collection[int] = ()) -> Refusal | None:
    """Returns why a node cannot be removed and what to do first, or None if it can be.

    `down` lists the nodes that are known to be down.
    """
    member = content.nodes.get(node)
    if member is None:
        return unknown_node(content, node, "node")
    groups = content.groups_on(node)
    lost = [
        group for group in groups if _breaks_majority(content, content.shards[group].replicas, node, down)
    ]
    drain = (
        f"wait until they are replaced (`holdfast node show {node}`)"
        if member.gone or member.draining
        else f"move them away first: `holdfast node drain {node}`"
    )
    if lost:
        dead = [group for group in lost if _breaks_majority(content, content.shards[group].replicas, 0, down)]
        return _held(
            f"node {node} holds shards without a majority ({ids(dead)}). {START_OR_RECOVER}"
            if dead
            else f"removing node {node} would break the majority of shards {ids(lost)}: {drain}"
        )
    if groups:
        return _held(f"node {node} holds replicas of {len(groups)} shards ({ids(groups)}): {drain}")
    if node in content.placement.replicas:
        return _held(f"node {node} holds a replica of the placement group: {drain}")
    plans = content.plans_for(node)
    if plans:
        return _held(f"plans {ids(plans)} still use node {node}: wait until they end, or cancel them")
    return None


def _held(message: str) -> Refusal:
    return Refusal(Reason.CONDITION_FAILED, message, "node")


def _breaks_majority(content: Content, replicas: tuple[int, ...], node: int, down: Collection[int]) -> bool:
    left = [n for n in replicas if n != node and n not in down and not content.nodes[n].gone]
    return len(left) <= len(replicas) // 2


def unknown_node(content: Content, node: int, field: str) -> Refusal:
    """Builds the refusal for an unknown node."""
    known = ids(sorted(content.nodes)) or "none"
    return Refusal(Reason.INVALID, f"there is no node {node}; the nodes are: {known}", field)
