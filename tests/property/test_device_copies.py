"""Wherever the bytes of a document go, its device misses nothing, and versions never fall."""

import json
import random

import pytest
from holdfast._shared.device_rules import NO_RULES
from holdfast._shared.documents import methods
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.home import home_of
from holdfast._shared.documents.store import DELETED_PREFIX
from holdfast._shared.revised import ending_with
from holdfast.devices._fake import carry_out
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb
from holdfast_chaos.checkers.services.fleet import merge


class Place:
    """A namespace of one shard, as `methods.Store`. Each counts revisions from 1."""

    now_ms, age_ms, elapsed_ms, found_tombstone = 1000, 0, 0, False
    namespace, rules, groups = "fleet", NO_RULES, Groups(is_adopted=True)
    lacks_groups = False

    def __init__(self, name="fleet", drawn=0, incarnation=1):
        self.home = home_of(name, drawn, incarnation)
        self.keys, self.revision = {}, 0

    def put(self, value, name="d"):
        self.revision += 1
        self.keys[name.encode()] = value, self.revision

    def get(self):
        return self.keys[b"d"][0]

    async def read(self, key):
        return self.keys.get(key, (b"", 0))

    async def write(self, request):
        return await carry_out(methods.WRITE_OF[type(request)](request), self)

    async def ask(self, operation):
        if operation.HasField("put"):
            self.keys[operation.key] = operation.put.value, 1
            return cache.Result()
        if operation.HasField("delete"):
            return cache.Result(revision=self.keys.pop(operation.key)[1])
        swap = operation.compare_and_set
        assert swap.ends_with_revision
        self.put(ending_with(swap.value, self.revision + 1), operation.key.decode())
        return cache.Result(revision=self.revision)

    def call(self, method, device="d", **fields):
        request = getattr(pb, f"Devices{method}Request")(device=device, **fields)
        with pytest.raises(StopIteration) as done:  # nothing here waits
            methods.UNARY[method](self, request).send(None)
        return done.value.value

    def set(self, device="d", **desired):
        return self.call("Update", device, desired=json.dumps(desired))

    def set_unsealed(self, **desired):
        """Writes the document as 0.2.0 did, without a seal and a version. Returns its point."""
        document = Document("d", *self.keys.get(b"d", (b"", 0)), self.now_ms)
        document.patch("desired", desired, replace=False)
        self.put(document.encoded())
        return Document("d", *self.keys[b"d"], self.now_ms).point("desired")


OTHERS = {
    "another namespace": lambda _: Place("other"),
    "the namespace, created again": lambda _: Place(drawn=7),
    "a rebuilt cluster": lambda _: Place(incarnation=2),
    "the same namespace": lambda first: first,
}


@pytest.mark.parametrize("other", OTHERS)
@pytest.mark.parametrize("changes", range(4))
def test_old_points_of_a_copy_give_a_full_sync(other, changes):
    """Also if the copy, or one of its changes, gets the revision of the point."""
    for gap in range(5):
        first, points = Place(), []
        for number in range(3):
            first.set(a=number)
            points.append(first.call("Sync").point)
        place = OTHERS[other](first)
        saved = first.get()
        version = first.call("Get").document.version
        place.revision += gap
        place.put(saved)
        for number in range(changes):
            place.set(b=f"{gap} {number}")
        assert all(place.call("Sync", since=point).full for point in points)
        assert place.call("Get").document.version > version + changes


def test_copies_of_a_partial_document_tell_its_own_points_from_those_of_a_lost_one():
    """Only a device with the latter has settings that a full sync would take away."""
    place = Place()
    place.set(a=1, b=1)
    lost = place.call("Sync").point
    del place.keys[b"d"]
    place.now_ms += 1000
    place.set(a=2)
    own, mixed = place.call("Sync").point, place.call("Sync", since=lost).point
    for name in ("second", "third"):
        saved, place = place.get(), Place(name)
        place.put(saved)
        place.set(c=name)
        assert [place.call("Sync", since=point).full for point in (own, lost, mixed)] == [True, False, False]


def test_a_copy_under_another_name_takes_no_points_along():
    """Nor do those of the document that it overwrites, which was created in the same millisecond."""
    place = Place()
    for name, desired in (("d", '{"a":1}'), ("e", '{"a":2}')):
        place.call("Update", name, desired=desired, replace=True)
    points = [place.call("Sync", name).point for name in "de"]
    place.put(place.get(), "e")
    assert all(place.call("Sync", "e", since=point).full for point in points)


def test_a_copy_under_another_name_is_noticed_although_it_gets_the_same_revision():
    """The two keys are in different shards of one namespace."""
    shard, other = Place(), Place()
    shard.set(a=1)
    shard.set(b=1)
    other.set("e", c=1)
    point = other.call("Sync", "e").point
    other.revision = shard.revision - 1
    other.put(shard.get(), "e")
    assert other.call("Sync", "e", since=point).full


def test_a_copy_without_a_seal_is_noticed_by_revisions_that_its_key_has_not_reached():
    """Both namespaces are from before seals, and the copy gets the revision of the point."""
    first, other = Place(), Place("other")
    point = first.set_unsealed(a=1)
    first.set_unsealed(a=2)
    other.put(first.get())
    assert other.call("Sync", since=point).patch == '{"a":2}'


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_versions_rise_whichever_bytes_come_back(seed):
    """Also the same ones again, and those from before a leap. The document may be imported or deleted."""
    rng, place = random.Random(seed), Place(drawn=1)
    place.keys[DELETED_PREFIX] = b"", 1  # as a bridge does
    seen = place.call("Import", document={"version": rng.choice([1, 1 << 22])}).version
    saved = [place.get()]
    place.now_ms += rng.choice([0, 3600_000, 10 * 365 * 86400_000])
    for step in range(20):
        place.now_ms += 10_000
        if rng.random() < 0.2:
            place.call("Delete")
            saved.clear()
        else:
            place.put(rng.choice(saved))
        versions = [seen, *(place.set(a=f"{step} {number}").version for number in range(5))]
        assert versions == sorted(set(versions))
        seen = versions[-1]
        assert seen < 1 << 31
        saved.append(place.get())


@pytest.mark.parametrize("method", ["Get", "Sync"])
def test_the_first_call_fixes_the_version_of_a_copy(method):
    """Otherwise `if_version` would never hold."""
    place = Place()
    place.set(a=0)
    place.put(place.get())
    place.now_ms += 1000
    found = place.call(method)
    place.now_ms += 1000
    version = found.document.version if method == "Get" else found.version
    assert place.call("Update", desired='{"a":1}', if_version=version).version == version + 1


def test_a_recovery_is_a_copy_although_revisions_stay():
    """The device may have had a change that is lost."""
    place = Place()
    place.set(a=1)
    point = place.call("Sync").point
    place.home = Place(incarnation=2).home
    found = place.call("Sync", since=point)
    assert found.full
    assert found.version > 2


@pytest.mark.parametrize("write", [Place.set, Place.set_unsealed])
def test_a_second_restore_leaps_beyond_the_first(write):
    """Also of a backup without seals."""
    place = Place()
    place.now_ms = 1_700_000_000_000
    write(place, a=1)
    place.now_ms += 1000
    backup, seen = place.get(), place.set(a=2).version
    for _ in range(2):
        place.now_ms += 60_000
        place.revision = 1000 * place.now_ms
        place.put(backup)
        assert place.call("Get").document.version > seen
        seen = max(place.set(a=number).version for number in range(50))


def test_bytes_without_a_seal_do_not_lower_the_version():
    """Nothing tells them from a document that was not written since."""
    place = Place()
    place.set_unsealed(a=1)
    saved = place.get()
    place.now_ms += 1000
    seen = place.set(a=2).version
    place.now_ms += 1000
    place.put(saved)
    assert place.call("Get").document.version > seen


def test_a_mirror_has_the_versions_of_its_source_until_it_is_promoted():
    """A device may go back to the primary."""
    source, mirror = Place(), Place(drawn=5)
    mirror.home, mirror.age_ms = mirror.home._replace(is_mirror=True), 1
    source.set(a=1)
    mirror.put(source.get())
    assert mirror.call("Get").document.version == 1
    mirror.home, mirror.age_ms = mirror.home._replace(is_mirror=False), 0
    assert mirror.set(a=2).version > 1000


def test_a_document_without_a_seal_keeps_its_points_and_gets_a_version():
    place = Place()
    old = place.set_unsealed(a=1, b=1)
    latest = place.set_unsealed(a=2)
    assert place.call("Sync", since=latest, reported='{"r":1}').point == latest
    assert place.set(c=3).version > 0
    assert [place.call("Sync", since=point).patch for point in (old, latest)] == ['{"a":2,"c":3}', '{"c":3}']


@pytest.mark.parametrize(
    ("method", "fields"),
    [("Update", {"desired": '{"a":1}'}), ("Import", {"document": {"desired": {"json": '{"a":1}'}}})],
)
def test_a_stored_receipt_without_a_version_never_gives_that_of_another_write(method, fields):
    place = Place()
    place.call(method, request_id="once", **fields)
    document = Document("d", place.get(), place.revision, place.now_ms, place.home)
    document.record.receipts[0].ClearField("version")
    place.keys[b"d"] = ending_with(document.encoded(), place.revision), place.revision

    assert place.call(method, request_id="once", **fields).version == 1
    place.call("Update", labels='{"site":"oslo"}')
    assert place.call(method, request_id="once", **fields).version == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_a_device_has_its_settings_after_any_sync(seed):
    """The current bytes move among namespaces, some from before seals, whose revisions coincide."""
    rng = random.Random(seed)
    places = [Place(f"old{n}") for n in range(2)] + [Place("new", 1)]
    place, wanted, known = places[0], {}, {"": {}}
    place.set_unsealed()
    for step in range(seed % 5):
        patch = {rng.choice("abc"): rng.choice([None, step])}
        wanted = merge(wanted, patch)
        known[place.set_unsealed(**patch)] = wanted
    for step in range(seed % 5, 25):
        if rng.random() < 0.3:
            saved, place = place.get(), rng.choice(places)
            place.put(saved)
        patch = {rng.choice("abc"): rng.choice([None, step])}
        place.set(**patch)
        wanted = merge(wanted, patch)
        for point, settings in [*known.items()]:
            found = place.call("Sync", since=point)
            assert merge({} if found.full else settings, json.loads(found.patch or "{}")) == wanted
            known[found.point] = wanted
