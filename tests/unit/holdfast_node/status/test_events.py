"""holdfast_node.status.events: a node's list and files, the merged list, and the samples."""

from __future__ import annotations

import asyncio
import errno
import threading
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from holdfast._shared.status.problems import Problem
from holdfast.v1 import cluster_pb2 as pb
from holdfast_node.monitoring.namespace_traffic import Counts
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.placement.cluster import Namespace
from holdfast_node.status.events import event_list as kinds
from holdfast_node.status.events import files, samples, service
from holdfast_node.status.events.event_list import END_UNKNOWN, ENDED, EVENTS_MAX, ONGOING, Event, EventList
from holdfast_node.status.events.event_store import EventStore
from holdfast_node.status.events.merging import merged
from holdfast_node.status.events.recorder import Recorder, record_findings
from holdfast_node.status.events.samples import STEP_MS, STEPS, Ring

HOUR = 3600


def event(kind, at_s, until_s=None, node=3, **fields):
    state = fields.pop("state", 0 if until_s is None else ENDED)
    times = {"time_ms": 1000 * at_s, "last_ms": 1000 * (until_s or at_s)}
    return Event(kind=kind, node=node, state=state, **times, **{"count": 1, **fields})


def rows(events):
    return [(each.kind, each.node, each.time_ms // 1000, each.last_ms // 1000, each.count) for each in events]


# ---- one list ------------------------------------------------------------------------------------------


def test_event_floods_do_not_evict_crash_events():
    """An hour of elections and of a flapping finding is four rows each. Other subjects only fill the list."""
    events = EventList([event(kinds.CRASHED, 1, 2)])
    for second in range(10, HOUR, 15):
        events.add(event(kinds.ELECTION, second, count=1000))
        record_findings(events, [Problem("clock", "off", 2)] * (second % 2), set(), 0, 1000 * second)
    assert len(events.events) == 7
    assert sum(each.count for each in events.events if each.kind == kinds.ELECTION) == 240_000

    for number in range(2 * EVENTS_MAX):
        events.add(event(kinds.PLAN, HOUR + number, namespace=f"n{number}"))
    assert (len(events.events), rows(events.events)[0]) == (EVENTS_MAX, (kinds.CRASHED, 3, 1, 2, 1))


def test_a_finding_of_a_thousand_shards_is_one_event_for_each_namespace():
    """Beyond 20 namespaces the rest are one event, which names none of them."""
    events = EventList()
    found = [Problem("no-leader", f"of n{n % 50}", group=n, namespace=f"n{n % 50}") for n in range(1000)]
    record_findings(events, found, set(), 0, 5000)

    assert [each.text for each in events.events[19:]] == [
        "of n19 (and 19 more like it)",
        "further findings of the kind no-leader: 600",
    ]


@pytest.mark.parametrize(
    ("problem", "later", "unanswered", "state"),
    [
        (Problem("disk-low", "", 2), [], set(), ENDED),
        (Problem("disk-low", "", 2), [], {2}, END_UNKNOWN),
        (Problem("job-lags", "", job="j"), [Problem("unchecked", "")], set(), END_UNKNOWN),
        (Problem("near-limit", "", namespace="a"), [], {2}, END_UNKNOWN),
        (Problem("no-majority", "", namespace="a"), [], {2}, ENDED),
    ],
)
def test_a_finding_ends_only_if_it_was_checked(problem, later, unanswered, state):
    """Otherwise it is known to have lasted until the look before."""
    events = EventList()
    record_findings(events, [problem], set(), 0, 1000)
    record_findings(events, later, unanswered, 2000, 3000)

    assert [(each.state, each.last_ms) for each in events.events] == [
        (state, 3000 if state == ENDED else 2000)
    ]


@pytest.mark.parametrize(("was_absent", "count"), [(False, 1), (True, 2)])
def test_a_finding_continues_after_a_gap_unless_it_was_seen_to_be_gone(was_absent, count):
    """In the gap its node did not answer."""
    events, found = EventList(), [Problem("disk-low", "", 2)]
    record_findings(events, found, set(), 0, 1000)
    record_findings(events, [], {2}, 1000, 2000)
    record_findings(events, [], set() if was_absent else {2}, 2000, 3000)
    record_findings(events, found, set(), 3000, 4000)

    assert (len(events.events), events.events[-1].state) == (count, ONGOING)


# ---- the merged list -----------------------------------------------------------------------------------


def test_the_time_of_a_crash_comes_from_the_other_nodes():
    """The node itself knows only its last write. Their lost connections are no further events."""
    lists = {1: [event(kinds.LOST, 120, 131)], 2: [event(kinds.LOST, 121, 131)]}

    assert rows(merged({**lists, 3: [event(kinds.CRASHED, 100, 130)]})) == [(kinds.CRASHED, 3, 120, 130, 1)]


def test_what_the_others_saw_of_a_node_remains_without_it():
    """It is not called a crash, and two losses stay two."""
    seen = [(100, 101), (102, 140)]
    found = merged({node: [event(kinds.LOST, *times) for times in seen] for node in (1, 2)})

    assert rows(found) == [(kinds.LOST, 3, 102, 140, 1), (kinds.LOST, 3, 100, 101, 1)]
    assert found[0].text == "node 3 went down or was cut off: nodes 1, 2 lost contact with it"


def test_a_node_that_has_lost_all_others_was_cut_off():
    """The others were not, although it has lost them too."""
    own = [event(kinds.LOST, 100, 160, node=node) for node in (2, 3)]
    found = merged({1: own, **{node: [event(kinds.LOST, 101, 160, node=1)] for node in (2, 3)}})

    assert [(each.kind, each.text) for each in found] == [
        (kinds.CUT_OFF, "node 1 was cut off from nodes 2, 3")
    ]


def test_a_crash_does_not_explain_an_earlier_loss():
    """The node was cut off for minutes before it crashed."""
    found = merged({1: [event(kinds.LOST, 100, 510)], 3: [event(kinds.CRASHED, 480, 500)]})

    assert [each.kind for each in found] == [kinds.CRASHED, kinds.LOST]


@pytest.mark.parametrize("restarts_again", [False, True])
def test_a_node_that_cannot_connect_after_its_start_was_cut_off(restarts_again):
    """From its start on, also if another restart has ended that. The others are not blamed."""
    own = [event(kinds.STOPPED, 100, 105), *(event(kinds.LOST, 115, 7300, node=node) for node in (1, 2))]
    own += [event(kinds.STOPPED, 7300, 7301)] * restarts_again
    found = merged({3: own, **{node: [event(kinds.LOST, 100, 7300 + restarts_again)] for node in (1, 2)}})

    assert [row for row in rows(found) if row[0] != kinds.STOPPED] == [(kinds.CUT_OFF, 3, 105, 7300, 1)]


def test_a_node_that_returns_is_not_blamed_for_one_that_was_cut_off_meanwhile():
    """Node 2 has met it again at once."""
    lists = {
        1: [event(kinds.LOST, 100, 900), event(kinds.LOST, 150, 900, node=2)],
        2: [event(kinds.LOST, 100, 201), event(kinds.LOST, 150, 900, node=1)],
        3: [event(kinds.STOPPED, 100, 200), event(kinds.LOST, 210, 900, node=1)],
    }

    assert [row[:2] for row in rows(merged(lists))] == [(kinds.CUT_OFF, 1), (kinds.STOPPED, 3)]


@pytest.mark.parametrize(
    ("others", "is_kept"),
    [
        ([(kinds.LOST, 100, 200)], False),
        ([(kinds.CRASHED, 100, 200)], True),
        ([(kinds.LOST, 199, 200)], True),  # they were paused
        ([(kinds.LOST, 100, 150), (kinds.CRASHED, 150, 200)], True),
        ([(kinds.LOST, 100, 200), (kinds.FINDING, 112, 205)], True),
    ],
)
def test_an_outage_seen_only_by_an_isolated_node_is_not_reported(others, is_kept):
    """It is one if the other two did not run, or saw it too."""

    def seen(by, kind, *times):
        if kind == kinds.FINDING:
            return event(kind, *times, node=0, topic="no-majority", namespace="a")
        return event(kind, *times, node=1 if kind == kinds.LOST else by)

    lists = {node: [seen(node, *each) for each in others] for node in (2, 3)}
    found = merged({1: [seen(1, kinds.FINDING, 110, 210)], **lists})

    assert any(each.kind == kinds.FINDING for each in found) == is_kept


@pytest.mark.parametrize("state", [ENDED, ONGOING])
def test_a_finding_outlasts_the_node_that_saw_it_begin(state):
    """Another node has seen the rest."""
    first = event(kinds.FINDING, 100, 200, state=END_UNKNOWN)
    (found,) = merged({1: [first], 2: [event(kinds.FINDING, 110, 900, state=state)]})

    assert (found.time_ms, found.last_ms, found.count, found.state) == (100_000, 900_000, 1, state)


# ---- the diary -----------------------------------------------------------------------------------------


class Clock:
    """Stands still until a test moves it."""

    seconds, error_s = 1_000_000, 0

    def elapsed(self):
        return self.seconds

    monotonic = elapsed

    def wall_ms(self):
        return 1000 * (self.seconds + self.error_s)


@contextmanager
def run(path, clock, *, crashes=False, version="1.0", store=None):
    """The diary of one process."""
    with DataDirectory.open(path, cluster_id="test", node=3, shape=[], init=True) as directory:
        directory.store_record = store or directory.store_record
        diary = EventStore(directory, clock, version)
        diary.serving()
        yield diary
        if crashes:
            diary._writer.close()
        else:
            diary.close(None)
    clock.seconds += 60


def test_a_node_knows_how_its_earlier_runs_ended(tmp_path):
    """Three crashes are a finding for an hour. A stop is no crash, and another version is an event."""
    clock = Clock()
    for crashes in (True, False, True, True):
        with run(tmp_path, clock, crashes=crashes) as diary:
            assert diary.problems() == []
    with run(tmp_path, clock, version="1.1") as diary:
        assert (diary.runs().restarts, diary.runs().crashes) == (4, 3)
        assert diary.problems() == ["node 3 has crashed 3 times in the last 60 min"]
        ends = [(each.kind, each.last_ms - each.time_ms) for each in diary.events.events if each.state]
        assert ends == [
            (kind, 60_000) for kind in (kinds.CRASHED, kinds.STOPPED, kinds.CRASHED, kinds.CRASHED)
        ]
        assert diary.events.events[-1].text == "node 3 changed from version 1.0 to 1.1"
        clock.seconds += HOUR
        assert diary.problems() == []


@pytest.mark.parametrize(
    "damage", [lambda data: data[:-3], lambda data: b"", lambda data: data[:9] + bytes(50)]
)
def test_damaged_files_do_not_stop_a_start(tmp_path, damage):
    """The loss is an event."""
    with run(tmp_path, Clock()) as diary:
        diary.save_samples()
    for file in (tmp_path / files.EVENTS, tmp_path / files.SAMPLES):
        file.write_bytes(damage(file.read_bytes()))

    with run(tmp_path, Clock()) as diary:
        assert [each.kind for each in diary.events.events] == [kinds.EVENTS_LOST, kinds.STARTED]


def test_a_stop_on_a_full_disk_is_no_crash(tmp_path):
    """Only the removal of a file has succeeded."""
    with run(tmp_path, Clock(), crashes=True):
        pass

    def full(name, data):
        if data is not None:
            raise OSError(errno.ENOSPC, "No space left on device")
        (tmp_path / name).unlink()

    with run(tmp_path, Clock(), store=full):
        pass
    with run(tmp_path, Clock()) as diary:
        assert "could not record how" in diary.events.events[-2].text


def test_a_disk_that_hangs_holds_up_neither_the_node_nor_its_stop(tmp_path, monkeypatch):
    """No write happens on the calling thread."""
    monkeypatch.setattr(files, "CLOSE_S", 0)
    threads, has_begun, is_released = set(), threading.Event(), threading.Event()
    waits = []

    def hang(*_):
        threads.add(threading.current_thread())
        has_begun.set()
        waits.append(is_released.wait(5))

    with run(tmp_path, Clock(), store=hang) as diary:
        has_begun.wait(30)
        asyncio.run(diary.wait_for_start())
        diary.save_samples()
    assert (threading.current_thread() in threads, waits) == (False, [])
    is_released.set()


def test_one_wrong_clock_does_not_move_events(tmp_path):
    """The start is corrected once two other clocks are heard. The correction stays when they are gone."""
    clock = Clock()
    clock.error_s = 5 * HOUR
    with run(tmp_path, clock) as diary:
        diary.set_clock({3: 1000 * clock.error_s, 1: 0, 2: 0}, members=3)
        diary.set_clock({3: 1000 * clock.error_s}, members=3)

        assert (diary.events.events[0].time_ms, diary.now_ms()) == (1000 * clock.seconds,) * 2


def test_a_crash_that_nobody_saw_has_the_time_of_the_last_tick(tmp_path):
    """The node is down until it is ready. Its start is on disk before that. A reason stays one line."""
    clock = Clock()
    with run(tmp_path, clock, crashes=True) as diary:
        clock.seconds += 20
        recorder_of(diary, {}).tick()
    with DataDirectory.open(tmp_path, cluster_id="test", node=3, shape=[], init=False) as directory:
        diary = EventStore(directory, clock, "1.0")
        asyncio.run(diary.wait_for_start())
        assert files.read(tmp_path / files.EVENTS, pb.ListEventsResponse())["starts"] == 2
        clock.seconds += 100
        diary.serving()
        diary.close(OSError("no /data/\udcff\n" + "x" * 300))

    assert rows(diary.events.events)[1] == (kinds.CRASHED, 3, 1_000_020, 1_000_180, 1)
    text = diary.events.events[-1].text
    assert (text[:42], text[-4:], len(text)) == (r"node 3 ended by itself: no /data/\udcff\nx", "x...", 300)


# ---- the recorder --------------------------------------------------------------------------------------


def recorder_of(diary, is_up, groups=()):
    """is_up: by other node."""
    core = Mock(node=3, epoch=0, placement=None)
    core.driver.groups, core.driver.wall_offsets_ms = dict(groups), lambda: {3: 0}

    def nodes():
        states = {3: True, 4: True, **is_up}
        return [SimpleNamespace(id=n, address=f"h:{n}", is_up=up, version="") for n, up in states.items()]

    recorder = Recorder(diary, core, nodes, Mock())
    recorder._sample = lambda *_: None
    return recorder


def tick_after(recorder, *gaps_s):
    for gap_s in gaps_s:
        recorder._event_store.clock.seconds += gap_s
        recorder.tick()


@pytest.mark.parametrize(("gap_s", "elections"), [(1, 1), (6, 0)])
def test_a_node_that_was_frozen_does_not_repeat_the_elections_of_that_time(tmp_path, gap_s, elections):
    """The others have recorded them when they happened. Its connections look as before."""
    group = SimpleNamespace(term=1, leader=3, leader_changes=1)
    with run(tmp_path, Clock()) as diary:
        recorder = recorder_of(diary, {1: True}, {2: group})
        tick_after(recorder, 1, 1, 1, 1, 1, gap_s)
        group.term, group.leader, group.leader_changes = 2, 1, 2
        tick_after(recorder, 1)

        assert sum(each.kind == kinds.ELECTION for each in diary.events.events) == elections


def test_a_node_that_was_frozen_does_not_prolong_what_it_saw_before(tmp_path):
    """The lost node and the finding may have been fine long before it woke."""
    is_up = {1: True}
    with run(tmp_path, Clock()) as diary:
        recorder = recorder_of(diary, is_up)
        tick_after(recorder, 1)
        is_up[1] = False
        record_findings(diary.events, [Problem("disk-low", "", 2)], set(), 0, diary.now_ms())
        tick_after(recorder, 1, 1, 300)
        is_up[1] = True
        tick_after(recorder, 1)

        found = [(each.kind, each.state, each.last_ms - each.time_ms) for each in diary.events.events[1:]]
        assert found == [(kinds.FINDING, END_UNKNOWN, 2000), (kinds.LOST, END_UNKNOWN, 1000)]


# ---- samples -------------------------------------------------------------------------------------------


def ring_of(steps, names, reads):
    """Each namespace has so many reads in each step."""
    ring, traffic = Ring(), {name: Counts() for name in names}
    for step in steps:
        for counts in traffic.values():
            counts.reads.add(0.002, reads)
        ring.add(pb.Sample(time_ms=step * STEP_MS, span_ms=STEP_MS), traffic)
    return ring


def test_the_samples_of_the_last_hour_are_added_up():
    """Only those of the namespaces that are asked for. The sum of all leaves out that of the jobs."""
    rings = ring_of(range(1, 201), ["a", "b", "holdfast.jobs"], 300), ring_of([200], ["a"], 30)

    def reads(*names):
        found = samples.summed([ring.answer(names, 200 * STEP_MS) for ring in rings], is_partial=False)
        return [each.rates.reads_per_s for each in found]

    assert reads("a") == [10] * (STEPS - 1) + [11]
    assert reads("a", "b") == reads(samples.ALL) == [20] * (STEPS - 1) + [21]


def test_a_namespace_that_is_not_kept_apart_is_partial():
    """It is not shown as idle, and the sum of all has it."""
    ring = ring_of([1], [f"n{number:02}" for number in range(60)], 30)
    (own,), (whole,) = (samples.summed([ring.answer([n], STEP_MS)], is_partial=False) for n in ("n59", ""))

    assert (own.rates.is_partial, whole.rates.is_partial, whole.rates.reads_per_s) == (True, False, 60)


# ---- the service ---------------------------------------------------------------------------------------


def service_of(homes, ask=None):
    """With an empty diary. ask: gives the answers of its one peer."""
    diary = SimpleNamespace(events=EventList(), ring=Ring(), now_ms=lambda: 2 * STEP_MS)
    context = Mock(node=1, now=lambda: 0.0, wall_ms=diary.now_ms)
    core = Mock(namespaces={name: Namespace(name, home=home) for name, home in homes.items()})
    core.addresses.nodes.return_value = []
    core.addresses.peers_of.return_value = [2] if ask else []
    return service.EventsService(context, core, Mock(ask=ask), diary, Mock()).handlers(), diary


def call_of(*, may_monitor):
    return Mock(**{"caller.grants.return_value": Mock(may_monitor=may_monitor)})


@pytest.mark.parametrize(("may_monitor", "texts"), [(False, ["new"]), (True, ["new", "old"])])
def test_a_tenant_sees_no_finding_of_a_former_namespace_of_its_name(may_monitor, texts):
    """Although no look has seen the name without that finding."""
    handlers, diary = service_of({"a": 8})
    for home, text in ((7, "old"), (8, "new")):
        problems = [Problem("no-leader", text, namespace="a")]
        record_findings(diary.events, problems, set(), 0, 1000 * home, {"a": home})
    answer = asyncio.run(handlers["ListEvents"](pb.ListEventsRequest(), call_of(may_monitor=may_monitor)))

    assert [each.text for each in answer.events] == texts


@pytest.mark.parametrize(("home", "figures"), [(7, (1, 5)), (8, (0, 0))])
def test_the_figures_of_a_former_namespace_are_not_charted(home, figures):
    """They are those of a node that has missed the deletion."""
    peer, diary = service_of({"a": 7})
    (counts := Counts()).reads.add(0.002, 30)
    sample = pb.Sample(time_ms=STEP_MS, sizes={"a": {"bytes": 5, "led_shards": 1, "shards": 1}})
    diary.ring.add(sample, {"a": counts}, {"a": 7})
    handlers, _ = service_of(
        {"a": home}, lambda _, request, __: peer["ListSamples"](request, call_of(may_monitor=True))
    )
    answer = asyncio.run(handlers["ListSamples"](pb.ListSamplesRequest(), call_of(may_monitor=False)))

    assert [(each.rates.reads_per_s, each.bytes) for each in answer.samples] == [figures]


@pytest.mark.parametrize("may_monitor", [False, True])
def test_the_load_of_nodes_is_charted_only_for_a_monitor(may_monitor):
    """Others get the same sample without it."""
    handlers, diary = service_of({"a": 7})
    diary.ring.add(pb.Sample(time_ms=STEP_MS, nodes={1: {"busy_percent": 5}}), {})
    answer = asyncio.run(handlers["ListSamples"](pb.ListSamplesRequest(), call_of(may_monitor=may_monitor)))

    assert [bool(each.nodes) for each in answer.samples] == [may_monitor]


def test_calls_for_samples_wait_for_a_silent_node_together():
    """The same question is asked once, and another one does not wait for its answer."""
    asked, has_both = [], asyncio.Event()

    async def ask(_, request, __):
        asked.extend(request.namespaces)
        if "b" in asked:
            has_both.set()
        await has_both.wait()
        return pb.ListSamplesResponse()

    async def scenario():
        handle, call = service_of({"a": 1, "b": 2}, ask)[0]["ListSamples"], call_of(may_monitor=True)
        async with asyncio.timeout(5):
            await asyncio.gather(*(handle(pb.ListSamplesRequest(namespaces=[n]), call) for n in "aaaab"))

    asyncio.run(scenario())
    assert asked == ["a", "b"]
