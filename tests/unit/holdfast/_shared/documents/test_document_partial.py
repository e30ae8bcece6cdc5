"""Patches onto unknown settings do not clear what a device has from a document that the cache has lost."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from holdfast._shared.documents import methods
from holdfast._shared.documents.settings import Conditions, Settings
from holdfast._shared.documents.store import read_document
from holdfast._shared.documents.writing import Effect
from holdfast.devices._fake import FakeDevices, carry_out
from holdfast.testing import FakeClient
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.rollouts_pb2 import RolloutPlan
from holdfast_node.rollouts.change import Change


class Lamp:
    """A device that has the settings a=1 and b=1, and whose document is lost."""

    def __init__(self, run):
        self.run, self.client, self.settings, self.point = run, FakeClient(), {}, ""
        self.store = FakeDevices(self.client._backend)
        self.update({"a": 1, "b": 1})
        self.sync()
        run(self.client.delete("d"))

    def update(self, desired, **options):
        self.run(self.client.devices.update("d", desired, **options))

    def import_(self, desired):
        document = {"desired": {"json": json.dumps(desired)}}
        request = pb.DevicesImportRequest(device="d", document=document, overwrite=True)
        self.run(methods.write(self.store, request))

    def delete(self, **conditions):
        return self.run(self.client.devices.delete("d", **conditions))

    def copy(self):
        """Writes the document's bytes back, as a restore, a mirror or `load` does."""
        self.run(self.client.put("d", self.run(self.client.get("d")).value))

    def edit(self, step):
        def apply(document, _attempt):
            step(document)
            return Effect.STORE

        write = SimpleNamespace(
            request=pb.DevicesGetRequest(device="d"), apply=apply, response=lambda _: None,
            prepare=lambda *_: None,
        )  # fmt: skip
        self.run(carry_out(write, self.store))

    def sync(self):
        self.changes = self.run(self.client.devices.sync("d", self.point))
        self.settings, self.point = self.changes.applied_to(self.settings), self.changes.point
        return self.settings


@pytest.fixture
def lamp():
    with asyncio.Runner() as runner:
        yield Lamp(runner.run)


ENDINGS = {
    "replace": lambda lamp: lamp.update({"a": 2}, replace=True),
    "replace by path": lambda lamp: lamp.update({"a": 2}, replace=["desired"]),
    "row": lambda lamp: lamp.update({"a": 2}, row_version=1),
    "import": lambda lamp: lamp.import_({"a": 2}),
    "delete": lambda lamp: (lamp.delete(), lamp.update({"a": 2})),
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("syncs_first", [False, True])
def test_a_patch_keeps_the_other_settings_until_all_are_given(lamp, ending, syncs_first):
    if syncs_first:
        lamp.sync()
    lamp.update({"a": 2})
    assert lamp.sync() == lamp.sync() == {"a": 2, "b": 1}
    assert not lamp.changes

    ENDINGS[ending](lamp)
    assert lamp.sync() == {"a": 2}


@pytest.mark.parametrize("syncs_first", [False, True])
def test_a_copy_of_partial_settings_is_partial(lamp, syncs_first):
    lamp.update({"a": 2})
    if syncs_first:
        lamp.sync()
    lamp.copy()
    assert lamp.sync() == {"a": 2, "b": 1}

    lamp.update({"a": 3}, replace=True)
    assert lamp.sync() == {"a": 3}


def test_later_patches_and_deletions_arrive_one_by_one(lamp):
    lamp.update({"b": None}, resend=True)
    assert lamp.sync() == {"a": 1}
    for patch in ({"c": {"x": 1}}, {"e": 1}, {"c": None}):
        lamp.update(patch)
        lamp.sync()
        assert (lamp.changes.patch, lamp.changes.full) == (patch, False)


def test_a_point_that_is_too_old_clears_only_a_device_that_has_nothing_else(lamp):
    lamp.update({"a": 2})
    lamp.sync()
    devices = lamp.client.devices
    new = lamp.run(devices.sync("d"))
    for value in (1, None):
        lamp.update({f"{n:030}": value for n in range(900)} | {"a": 3})

    assert (new.full, lamp.run(devices.sync("d", new.point)).full) == (True, True)
    assert lamp.sync() == {"a": 3, "b": 1}


def roll_out(lamp):
    lamp.sync()
    change = Change(RolloutPlan(desired='{"a":2}'), "wave", "1")
    lamp.edit(lambda document: change.give(document, change.draft(document), 1))
    return change


def test_a_rollout_and_its_undo_touch_only_their_setting(lamp):
    change = roll_out(lamp)
    assert lamp.sync() == {"a": 2, "b": 1}
    lamp.edit(lambda document: change.take_back(document, 2))
    assert lamp.sync() == {"b": 1}


@pytest.mark.parametrize("earlier", [{}, {"c": 1}])
@pytest.mark.parametrize("is_copied", [False, True])
def test_a_rollout_that_was_never_sent_clears_nothing(lamp, earlier, is_copied):
    lamp.update(earlier)
    change = roll_out(lamp)
    document = lamp.run(read_document(lamp.store, "d"))
    document.show_instead(Settings(document, Conditions()).unstored())
    withheld = document.changes("desired", lamp.point)
    assert (json.loads(withheld["patch"]), "full" in withheld) == (earlier, False)

    lamp.edit(lambda document: change.take_back(document, 2))
    if is_copied:
        lamp.copy()
    assert lamp.sync() == {"a": 1, "b": 1} | earlier


def test_only_a_delete_without_conditions_reaches_a_device_that_is_not_cached(lamp):
    assert not lamp.delete(if_version=1)
    assert lamp.sync() == {"a": 1, "b": 1}
    lamp.run(lamp.client.delete("d"))
    assert not lamp.delete()
    assert lamp.sync() == {}


def test_an_uncached_delete_beats_a_racing_sync_and_its_retry_spares_the_next_document(lamp):
    request = pb.DevicesDeleteRequest(device="d", created_ms=1, uncached=True)
    lamp.sync()
    lamp.run(methods.write(lamp.store, request))
    lamp.update({"c": 1})
    lamp.run(methods.write(lamp.store, request))
    assert lamp.sync() == {"c": 1}


def test_a_patch_that_races_with_an_uncached_delete_counts_as_the_later_write(lamp):
    lamp.update({"c": 1})
    request = pb.DevicesDeleteRequest(device="d", created_ms=1, uncached=True)
    assert not lamp.run(methods.write(lamp.store, request)).deleted
    assert lamp.sync() == {"c": 1}
