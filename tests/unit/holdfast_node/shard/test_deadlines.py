"""One timer for everything that has a deadline."""

from __future__ import annotations

from holdfast_node.shard.deadlines import Deadlines

from tests.unit.holdfast_node.scripted import Clock, Driver


class Item:
    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self.told = 0

    def late(self) -> None:
        self.told += 1


def stage() -> tuple[Clock, Driver, Deadlines[Item]]:
    clock = Clock()
    driver = Driver(clock)
    return clock, driver, Deadlines(clock.monotonic, driver.call_at)


def test_each_item_gets_one_call_at_its_deadline() -> None:
    """In the order of the deadlines, not of adding."""
    clock, driver, deadlines = stage()
    late, early = Item(103.0), Item(101.0)
    deadlines.add(late)
    deadlines.add(early)
    seen = []
    for now in (100.9, 101.0, 102.0, 103.0, 200.0):
        clock.now = now
        driver.run_timers()
        seen.append((early.told, late.told))

    assert seen == [(0, 0), (1, 0), (1, 0), (1, 1), (1, 1)]


def test_a_discarded_item_gets_no_call() -> None:
    """Not even when the timer fires for another item."""
    clock, driver, deadlines = stage()
    items = [Item(101.0), Item(101.0)]
    for item in items:
        deadlines.add(item)
    deadlines.discard(items[0])
    deadlines.discard(items[0])
    clock.now = 101.0
    driver.run_timers()

    assert [item.told for item in items] == [0, 1]


def test_an_item_discarded_by_an_earlier_one_gets_no_call() -> None:
    """The `late` of one item may discard another that is due too."""
    clock, driver, deadlines = stage()
    second = Item(101.0)

    class First(Item):
        def late(self) -> None:
            deadlines.discard(second)

    deadlines.add(First(101.0))
    deadlines.add(second)
    clock.now = 101.0
    driver.run_timers()

    assert second.told == 0


def test_many_items_of_growing_deadlines_set_one_timer() -> None:
    """The timer is set for the earliest deadline; later ones set none."""
    _, driver, deadlines = stage()
    for i in range(100):
        deadlines.add(Item(105.0 + i))

    assert len(driver.timers) == 1
    assert len(deadlines) == 100


def test_take_all_leaves_nothing() -> None:
    """The caller gets each item once."""
    clock, driver, deadlines = stage()
    item = Item(101.0)
    deadlines.add(item)
    assert deadlines.pop_all() == [item]
    clock.now = 200.0
    driver.run_timers()

    assert item.told == 0
    assert len(deadlines) == 0


def test_an_item_added_by_a_late_one_does_not_delay_the_others() -> None:
    """The end of one request may start another, with a later deadline."""
    clock, driver, deadlines = stage()
    second = Item(102.0)

    class First(Item):
        def late(self) -> None:
            deadlines.add(Item(200.0))

    deadlines.add(First(101.0))
    deadlines.add(second)
    for clock.now in (101.0, 102.0):
        driver.run_timers()

    assert second.told == 1
