"""Which rollout has changed a field."""

from holdfast._shared.documents import history
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.edits import Edit
from holdfast._shared.documents.settings import Conditions, Settings
from holdfast.v1.devices_pb2 import DeviceChanges, DevicesUpdateRequest
from holdfast.v1.rollouts_pb2 import RolloutPlan
from holdfast_node.rollouts.change import Change


def by_hand(**desired):
    edit = Edit({"desired": desired}, DevicesUpdateRequest())
    return lambda document: edit.apply(document, Settings(document, Conditions()), DeviceChanges())


def test_a_change_names_its_rollout_until_the_field_is_set_by_hand():
    """An undo belongs to the rollout that is taken back, not to the one whose value returns."""
    first = Change(RolloutPlan(desired='{"a":2,"b":2}'), "first", "1")
    second = Change(RolloutPlan(desired='{"a":3}'), "second", "2")
    steps = (
        by_hand(a=1),
        lambda document: first.give(document, first.draft(document, Conditions()), 1),
        lambda document: second.give(document, second.draft(document, Conditions()), 1),
        by_hand(b=4),
        lambda document: second.take_back(document, 2, Conditions()),
    )
    writes, value = [], b""
    for revision, step in enumerate(steps):
        step(document := Document("d", value, revision, 1000 + revision))
        writes.insert(0, history.Write(revision + 1, "", 0, value, value := document.encoded(), False))
    rows = [row for each in history.rows("d", {"desired": writes}, {}) for row in each]
    assert [(row["path"], row["value"], row.get("rollout"), row.get("taken_back")) for row in rows] == [
        ("/a", 2, "second", True),
        ("/b", 4, None, None),
        ("/a", 3, "second", False),
        ("/a", 2, "first", False),
        ("/b", 2, "first", False),
        ("/a", 1, None, None),
    ]
    assert Document("d", value, len(steps), 2000).message(with_fields=True).rollouts == {"/a": "first"}
