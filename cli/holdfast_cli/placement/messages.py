"""Reads protobuf messages: their fields as JSON, and what the fields of nodes and plans mean.

It imports no message class, so a module with a help page may import names from it.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, MutableSequence
from typing import TYPE_CHECKING, Any

from holdfast_cli.output import bytes_field

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Namespace, Node, Plan


def json_fields(message: Any, names: str = "") -> dict[str, Any]:
    """The fields of a message as JSON. An enum is a word, and absent bytes are null.

    Args:
        message: any protobuf message.
        names: the fields in order, separated by spaces. `pid?` is null if it is not set: a field that is not
            optional is then 0 or empty. Default: all fields but hashes of secrets and the text forms of keys.
    """
    known = message.DESCRIPTOR.fields_by_name
    public = (
        f.name for f in message.DESCRIPTOR.fields if f.name != "sha256" and not f.name.endswith("_text")
    )
    found: dict[str, Any] = {}
    for written in names.split() or public:
        name = written.removesuffix("?")
        field, value = known[name], getattr(message, name)
        is_set = message.HasField(name) if field.has_presence else bool(value)
        if not is_set and (written != name or (field.has_presence and isinstance(value, bytes))):
            found[name] = None
        elif isinstance(value, bytes):
            found |= bytes_field(name, value)
        elif isinstance(value, Mapping):
            found[name] = dict(sorted(value.items()))
        elif isinstance(value, MutableSequence):  # protobuf 5 and 7 share no way to ask the field
            found[name] = [_json_value(field, each) for each in value]
        else:
            found[name] = _json_value(field, value)
    return found


def _json_value(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        return json_fields(value)
    if field.enum_type is None:
        return value
    known = field.enum_type.values_by_number.get(value)  # a newer server may know more values
    return str(value) if known is None else known.name.partition("_")[2].lower().replace("_", "-")


def word(message: Any, name: str) -> str:
    """An enum field as commands print it: `split-by-size` for POLICY_SPLIT_BY_SIZE."""
    return str(json_fields(message, name)[name])


def with_defaults(namespace: Namespace) -> Namespace:
    """Fills in the settings for which a server sends 0 to mean the default."""
    namespace.eviction = namespace.eviction or namespace.EVICTION_CLOCK
    namespace.replicas = namespace.replicas or 3
    namespace.unit_separator = namespace.unit_separator or b"/"
    return namespace


def eviction_name(namespace: Namespace) -> str:
    """The name of its eviction policy, or noevict."""
    evicts = namespace.eviction == namespace.EVICTION_CLOCK
    return namespace.eviction_policy if evicts and namespace.eviction_policy else word(namespace, "eviction")


def node_state(node: Node) -> str:
    """Up or down, as the node that answered sees it."""
    return "up" if node.state == node.STATE_UP else "down"


def is_placed(node: Node) -> bool:
    """Whether the placement group knows the node. If not, the fields from `incarnation` on are not known."""
    return bool(node.incarnation) or node.expected


def scheduling_state(node: Node) -> str:
    """Whether the planner places replicas on the node: serving (yes), cordoned, draining or expected (no)."""
    if node.expected:
        return "expected"
    if node.draining:
        return "draining"
    return "cordoned" if node.cordoned_until_ms > time.time() * 1000 else "serving"


def has_ended(plan: Plan) -> bool:
    """Whether the plan is done or cancelled."""
    return plan.phase in (plan.PHASE_DONE, plan.PHASE_CANCELLED)


def progress_text(plan: Plan) -> str:
    """The phase of a plan, and what it waits for."""
    return word(plan, "phase") + (f": {plan.progress}" if plan.progress else "")
