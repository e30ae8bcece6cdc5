"""The memory limit for large responses: fair, and not blocked by stalled clients."""

from __future__ import annotations

from holdfast_node import limits
from holdfast_node.requests.unsent import STALLED_S, Unsent

MIB = limits.MIB


def full() -> Unsent:
    """A limit of one response, which is in use."""
    unsent = Unsent(MIB)
    unsent.hold("first", MIB, 0.0)
    return unsent


def test_memory_is_granted_in_order_of_request() -> None:
    """No stream can overtake the queue, and no memory is granted twice."""
    unsent = full()
    woken: list[str] = []
    places = [unsent.queue(lambda name=name: woken.append(name)) for name in "abc"]
    assert (unsent.has_capacity, woken) == (False, [])

    unsent.release("first")
    assert (woken, unsent.has_capacity) == (["a"], False)

    unsent.leave(places[0])
    assert woken == ["a", "b"]
    unsent.leave(places[2])  # one that waits no longer
    unsent.leave(places[1])
    assert (woken, unsent.has_capacity, unsent.bytes) == (["a", "b"], True, 0)


def test_a_release_counts_once() -> None:
    """A stream that ends after its last response releases nothing twice."""
    unsent = full()
    unsent.release("first")
    unsent.release("first")
    assert unsent.bytes == 0


def test_stalled_clients_stop_counting_when_others_wait() -> None:
    """They keep their response, and the waiting streams get the memory."""
    unsent = Unsent(MIB)
    unsent.hold("slow", MIB, 0.0)
    unsent.skip_stalled(10 * STALLED_S)
    assert unsent.bytes == MIB

    place = unsent.queue(lambda: None)
    unsent.skip_stalled(STALLED_S / 2)
    assert not place.granted
    unsent.skip_stalled(STALLED_S)
    assert (place.granted, unsent.bytes, unsent.stalled_bytes) == (True, 0, MIB)


def test_stalled_clients_can_at_most_double_the_memory() -> None:
    """This holds for any number of stalled clients."""
    unsent = Unsent(MIB)
    for name in ("first", "second"):
        place = unsent.queue(lambda: None)
        unsent.skip_stalled(STALLED_S)
        unsent.leave(place)
        unsent.hold(name, MIB, 0.0)
    place = unsent.queue(lambda: None)
    unsent.skip_stalled(STALLED_S)
    assert not place.granted

    unsent.release("first")
    unsent.skip_stalled(STALLED_S)
    assert place.granted
    unsent.release("second")
    assert (unsent.bytes, unsent.stalled_bytes) == (0, 0)


def test_results_of_writes_are_limited() -> None:
    """Memory is reserved before a write is proposed. Without memory it is not proposed."""
    unsent = Unsent()
    most = limits.NODE_WRITES_ANSWER_BYTES_MAX
    assert unsent.set_aside_for(most)
    assert not unsent.set_aside_for(1)
    unsent.settle(most)
    assert unsent.set_aside_for(1)
