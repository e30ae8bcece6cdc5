"""The order, the bound and the saved position of bulk writes."""

import asyncio
import gc

import pytest
from holdfast_cli.bulk.pipeline import PAGES_MAX, Page, Pipeline
from holdfast_cli.commands import CommandError

from tests import counted_time


async def source(count, keys=lambda number: ()):
    for number in range(1, count + 1):
        yield Page([number], number, frozenset(keys(number)))


class Writer:
    """A page takes `seconds[number]`, by default 1, and then gives `outcomes[number]`."""

    def __init__(self, seconds=(), outcomes=()):
        self.seconds, self.outcomes = dict(seconds), dict(outcomes)
        self.begun, self.ended, self.most = [], [], 0

    async def __call__(self, items):
        (number,) = items
        self.begun.append(number)
        self.most = max(self.most, len(self.begun) - len(self.ended))
        await asyncio.sleep(self.seconds.get(number, 1))
        self.ended.append(number)
        if isinstance(outcome := self.outcomes.get(number, True), Exception):
            raise outcome
        return outcome


def run(pipeline, pages, writer):
    counted_time.run(pipeline.run(pages, writer, lambda: None))


def test_pages_overlap_up_to_the_bound_and_a_finished_run_leaves_no_state(tmp_path):
    run(Pipeline(tmp_path / "state"), source(20), writer := Writer())

    assert (writer.most, sorted(writer.ended)) == (PAGES_MAX, [*range(1, 21)])
    assert not (tmp_path / "state").exists()


def test_a_page_waits_for_an_earlier_one_with_the_same_key():
    run(Pipeline(), source(3, lambda number: [b"same"] * (number != 2)), writer := Writer({1: 9}))

    assert writer.ended == [2, 1, 3]


def test_a_failure_stops_the_run_before_its_page_although_later_pages_are_written(tmp_path):
    writer = Writer({3: 5}, {3: OSError("full")})

    with pytest.raises(OSError, match="full"):
        run(Pipeline(tmp_path / "state"), source(20), writer)

    assert sorted(writer.ended) == writer.begun == [*range(1, 3 + PAGES_MAX)]
    assert Pipeline(tmp_path / "state").position == 2


def test_a_page_with_refused_items_is_written_again_by_the_next_run(tmp_path):
    run(Pipeline(tmp_path / "state"), source(9), writer := Writer(outcomes={4: False}))

    assert (len(writer.ended), Pipeline(tmp_path / "state").position) == (9, 3)


def test_the_position_is_on_disk_while_a_page_hangs(tmp_path):
    """So a run that is killed can resume."""

    async def main():
        running = asyncio.create_task(
            Pipeline(tmp_path / "state").run(source(4), Writer({3: 99}), lambda: None)
        )
        await asyncio.sleep(5)
        assert Pipeline(tmp_path / "state").position == 2
        with pytest.raises(CommandError, match="another source or target"):
            Pipeline(tmp_path / "state", "another job")
        await running

    counted_time.run(main())


def test_the_time_left_follows_from_the_rate_so_far(monkeypatch):
    monkeypatch.setattr("holdfast_cli.bulk.pipeline.PAGES_MAX", 1)

    async def pages():
        for number in (1, 2):
            yield Page([number], number, left=10 - number)

    run(pipeline := Pipeline(), pages(), Writer({1: 3, 2: 5}))

    assert pipeline.seconds_left == pytest.approx(32)


def test_no_failure_of_a_page_is_left_for_asyncio_to_log(caplog):
    with pytest.raises(OSError, match="first"):
        run(Pipeline(), source(3), Writer({}, {1: OSError("first"), 2: OSError("second")}))
    gc.collect()

    assert not caplog.records


def test_pages_grow_with_the_rate():
    async def pages():
        yield Page([*range(1000)], 1)

    async def write(_):
        await asyncio.sleep(1)
        return True

    pipeline = Pipeline()
    first = pipeline.page_size(2048)
    run(pipeline, pages(), write)

    assert (first, pipeline.page_size(2048), pipeline.page_size(100)) == (128, 500, 100)
