"""A replica's searches give the same answers with its index as by a plain scan."""

import random
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest
from holdfast._shared.device_prefixes import PLAIN
from holdfast._shared.documents import patches
from holdfast._shared.documents.search import Tally
from holdfast._shared.indexed_paths import paths_in
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE, Units
from holdfast.v1.device_record_pb2 import DeviceRecord, DeviceSearch
from holdfast.v1.devices_pb2 import DevicesCountResponse
from holdfast_node.cache.keyspace.history import PUT
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.op import SCAN, Op
from holdfast_node.cache.state import State
from holdfast_node.devices.index import counters, postings, shard_index, terms
from holdfast_node.devices.index.searcher import Searcher
from holdfast_node.devices.index.shard_index import ShardIndex
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

from tests.property import odd_fleets

NOW_MS = 1000
UNITS = {"ordered": None, "hashed": Units(0, b"/", True), "units": Units(1, b"-", True)}
NAMES = [b"\xff", b"lamp-1\0", b"fan", *(b"%b-%d" % (it, n) for it in (b"lamp", b"fan") for n in range(25))]


class Replica:
    """A state with a searcher, and the values that it should have. `reads` counts the searches."""

    def __init__(self, units, paths):
        self.units, self.values, self.state, self.reads = units, {}, State(), Counter()
        self.state._space.level = SAFE_DEFAULTS_LEVEL
        entry = SimpleNamespace(units=units, range=EVERYWHERE, namespace="fleet")
        self.searcher = Searcher(SimpleNamespace(state=self.state, entry=entry), None)
        self.index(paths)

    def index(self, paths):
        self.searcher.replace_index(partial(ShardIndex, self.state, self.units, paths_in(tuple(paths))))

    def build(self, steps=1000):
        for _ in range(steps):
            if self.searcher.index.unbuilt is not None:
                self.searcher.index.build_step()

    def write(self, name, value, *, is_restore=False, is_expired=False):
        space, place = self.state._space, self.units.placed(name) if self.units else name
        record = value and pack_record(0, 1, NOW_MS * is_expired, value)
        if is_restore and record:
            space.restore(place, record)
        elif record or space.pages.get(place):
            space.change(PUT, place, 1, record, space.pages.get(place))
        self.values[name] = None if is_expired else value

    def search(self, asked, limit):
        """Returns the names and the tally of all pages."""
        prefix = KeyRange.of_prefix(asked["selection"].get("prefix", "").encode())
        among = prefix if self.units and prefix != EVERYWHERE else None
        span, names, tally = EVERYWHERE if self.units else prefix, [], Tally()
        query = DeviceSearch(**asked, limit=limit, may_use_index=True).SerializeToString()
        while True:
            op = Op(1, SCAN, b"", range=span, limit=7, among=among, feature=query)
            page = self.searcher.search(op, NOW_MS, NOW_MS)
            names += [it.key[8 if self.units else 0 :].decode() for it in page.items]
            tally.add(DevicesCountResponse.FromString(page.device_tally))
            if not page.next:
                self.reads["scanned" if tally.message().HasField("scan") else "indexed"] += 1
                return sorted(names), tally.message()
            span = KeyRange(page.next, span.end)

    def check(self, asked):
        names, figures = odd_fleets.by_plain_scan([it for it in self.values.items() if it[1]], asked)
        listed, tally = self.search(asked, 3)
        assert (listed, odd_fleets.figures(tally)) == (names, figures), asked
        assert odd_fleets.figures(self.search(asked, 0)[1]) == figures, asked


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch):
    monkeypatch.setattr(postings, "CHUNK_BYTES_MAX", 128)
    monkeypatch.setattr(shard_index, "BUILD_KEYS", 5)
    monkeypatch.setattr(shard_index, "HASHED_STEM_BYTES", 1)  # so that places share their stems
    monkeypatch.setattr(counters, "BUCKETS_MAX", 12)


def run(seed, units):
    rng = random.Random(seed)
    replica = Replica(units, odd_fleets.PATHS[:3])
    # Half of the fleets are tidy, because only they let the counters answer.
    values, odd_share = (rng.sample(odd_fleets.VALUES, 4), 0) if seed % 2 else (odd_fleets.VALUES, 0.1)
    for _ in range(120):
        for name in rng.sample(NAMES, 3):
            value = odd_fleets.raw_value(rng, values, odd_share) if rng.random() < 0.8 else None
            replica.write(name, value, is_restore=rng.random() < 0.1, is_expired=rng.random() < odd_share / 5)
        if rng.random() < 0.02:
            replica.index(rng.sample(odd_fleets.PATHS, 3))
        replica.build(1)
        replica.check(odd_fleets.query(rng))
    return replica.reads


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 20))])
@pytest.mark.parametrize("units", UNITS)
def test_searches_agree_with_a_plain_scan(units, seed):
    reads = run(seed, UNITS[units])

    assert min(reads["indexed"], reads["scanned"]) > 20


def tidy_replica(*paths):
    replica, rng = Replica(UNITS["hashed"], paths), random.Random(1)
    for name in NAMES[2:]:
        replica.write(name, odd_fleets.raw_value(rng, ["1.1", "1.2", "2.0"], 0))
    replica.build()
    return replica


@pytest.mark.parametrize(
    "asked",
    [
        {"selection": {}},
        {"selection": {}, "by": ["reported/firmware"]},
        {"selection": {}, "by": ["labels/site"]},
        {"selection": {"deleted_rows": "DELETED_ROWS_INCLUDE"}, "by": ["labels/site"]},
        {"selection": {"deleted_rows": "DELETED_ROWS_ONLY"}, "by": ["reported/firmware"]},
        {"selection": {"labels": {"site": "oslo"}}},
        {"selection": {"where": ['reported/firmware < "2"']}, "by": ["reported/firmware"]},
    ],
)
def test_a_count_of_one_field_reads_no_document(asked, monkeypatch):
    replica = tidy_replica("reported/firmware")
    monkeypatch.delattr(State, "read")

    _, tally = replica.search(asked, 0)

    assert odd_fleets.figures(tally) == odd_fleets.by_plain_scan(replica.values.items(), asked)[1]


@pytest.mark.parametrize(
    ("asked", "advice"),
    [
        ({"selection": {"where": ["labels/model=a", "reported/mode=eco"]}}, ""),
        ({"selection": {"where": ["reported/firmware<1.2"]}, "by": ["reported/mode"]}, ""),
        ({"selection": {"where": ["reported/mode=eco"]}}, "--index reported/firmware --index reported/mode`"),
        ({"selection": {}, "by": ['"desired/a.b"']}, "--index '\"desired/a.b\"'`"),
        ({"selection": {"where": ["labels/site=oslo"]}, "by": ["reported/mode"]}, "--index labels/site`"),
        ({"selection": {"where": ["reported/mode!=desired/mode"]}}, "or with a condition on an indexed path"),
        ({"selection": {"deleted_rows": "DELETED_ROWS_ONLY", "differs": True}}, ""),
        ({"selection": {"differs": True}}, "or with a condition on an indexed path"),
    ],
)
def test_only_a_search_that_scans_says_what_would_help(asked, advice):
    """Some devices have no site, and only a scan finds them for the doubt."""
    reason = tidy_replica("reported/firmware").search(asked, 0)[1].scan.reason

    assert (reason.endswith(advice), bool(reason)) == (True, bool(advice))


def reporting(**fields):
    return PLAIN + DeviceRecord(created_ms=1, reported={"json": patches.dumps(fields)}).SerializeToString()


OLD_FIRMWARE = {"selection": {"where": ["reported/firmware<1.2"]}}
BY_FIRMWARE = {"selection": {}, "by": ["reported/firmware"]}


def test_one_large_report_pushes_no_query_off_the_index():
    replica = tidy_replica("reported/firmware")

    replica.write(b"scanner", reporting(firmware="1.1", networks=[{"name": '["{'}] * 1000))

    for asked in (OLD_FIRMWARE, BY_FIRMWARE):
        replica.check(asked)
        assert replica.search(asked, 0)[1].scan.reason == ""


def test_a_long_value_hinders_only_counts_by_its_field_and_only_while_it_lasts():
    replica = tidy_replica("reported/firmware")

    replica.write(b"garbled", reporting(firmware="0" * 300))
    replica.check(OLD_FIRMWARE)
    replica.check(BY_FIRMWARE)
    assert replica.search(OLD_FIRMWARE, 0)[1].scan.reason == ""
    assert "more than 256 bytes at reported/firmware" in replica.search(BY_FIRMWARE, 0)[1].scan.reason

    replica.write(b"garbled", reporting(firmware="1.1"))
    assert replica.search(BY_FIRMWARE, 0)[1].scan.reason == ""


def test_a_count_names_the_labels_that_keep_it_off_the_index():
    replica = tidy_replica("reported/firmware")
    labels = patches.dumps({f"label-{number}": "a" for number in range(33)})
    replica.write(b"tagged", PLAIN + DeviceRecord(created_ms=1, labels={"json": labels}).SerializeToString())

    assert "more than 32 labels" in replica.search(BY_FIRMWARE, 0)[1].scan.reason


def test_a_row_is_counted_until_it_is_deleted_and_again_when_it_returns():
    """Nothing else that the index keeps of it changes."""
    replica, totals = Replica(None, []), []
    replica.build()
    for is_deleted in (False, True, False):
        record = DeviceRecord(created_ms=1, row_version=1, row_deleted=is_deleted)
        replica.write(b"lamp", PLAIN + record.SerializeToString())
        totals.append(replica.search({"selection": {}}, 0)[1].total)

    assert totals == [1, 0, 1]


def test_a_shard_includes_deleted_rows_while_a_node_of_0_7_may_be_exporting():
    replica = Replica(None, [])
    replica.state._space.level = SAFE_DEFAULTS_LEVEL - 1
    old_row = DeviceRecord(created_ms=1, row_version=1, desired={"json": "{}"})
    replica.write(b"lamp", PLAIN + old_row.SerializeToString())
    assert replica.search({"selection": {}}, 3)[0] == ["lamp"]

    replica.state._space.level = SAFE_DEFAULTS_LEVEL
    assert replica.search({"selection": {}}, 3)[0] == []


def test_a_value_that_is_almost_too_deep_to_read_leaves_the_index_exact():
    """Whether it can be read depends on the stack, which is deeper when an entry is applied."""

    def deeper(frames, act):
        return deeper(frames - 1, act) if frames else act()

    replica = tidy_replica("reported/firmware")
    for depth in range(800, 1000, 10):
        text = f'{{"firmware":{"[" * depth}{"]" * depth}}}'
        replica.write(
            b"deep", PLAIN + DeviceRecord(created_ms=1, reported={"json": text}).SerializeToString()
        )
        deeper(20, lambda: replica.write(b"deep", None))

    assert replica.searcher.index.counters.irregular == 0


def test_the_advice_never_asks_for_more_paths_than_are_allowed():
    replica = tidy_replica(*(f"reported/p{number}" for number in range(8)))

    reason = replica.search({"selection": {"where": ["reported/mode=eco"]}}, 0)[1].scan.reason

    assert reason.endswith("replace one of the 8 paths that are")


def test_a_label_stays_indexed_when_a_mark_with_the_same_term_goes():
    replica = tidy_replica()
    (label,) = terms.Reader([]).fields(terms.Facts('{"site":"rome"}', [], [], is_deleted=False))
    record = DeviceRecord(created_ms=1, labels={"json": '{"site":"rome"}'})
    unmarked = PLAIN + record.SerializeToString()
    record.marks.add(id=int.from_bytes(label.term.ljust(8, b"\0")))

    replica.write(b"new", PLAIN + record.SerializeToString())
    replica.write(b"new", unmarked)

    assert replica.search({"selection": {"labels": {"site": "rome"}}}, 9)[0] == ["new"]
