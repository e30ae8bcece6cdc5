"""What nodes learn of each other's clocks from heartbeats."""

from __future__ import annotations

from holdfast_raft.node.heartbeats import HeartbeatExchange
from holdfast_raft.transport.messages import HeartbeatReplies, Heartbeats

WALL_MS = 1_700_000_000_000


class Clock:
    """Both clocks have the values that the test sets."""

    def __init__(self) -> None:
        self.now = 64.0
        self.wall = WALL_MS

    def monotonic(self) -> float:
        return self.now

    def wall_ms(self) -> int:
        return self.wall


def test_a_jump_of_this_nodes_wall_clock_does_not_change_the_known_clocks_of_peers() -> None:
    """Otherwise all peers would seem to agree with a clock that has just jumped."""
    clock = Clock()
    exchange = HeartbeatExchange({}, clock, lambda *_: True)
    exchange.take(2, Heartbeats(1, 0, WALL_MS + 40, ()))
    exchange.take_replies(3, HeartbeatReplies(1, 1, WALL_MS - 70, (), ()))

    clock.wall += 3_600_000
    at_once = exchange.walls_ms()
    clock.now += 2.5

    assert at_once == {2: WALL_MS + 40, 3: WALL_MS - 70}
    assert exchange.walls_ms() == {2: WALL_MS + 2540, 3: WALL_MS + 2430}


def test_a_jump_of_a_peers_clock_is_known_with_its_next_message() -> None:
    """The latest message counts."""
    clock = Clock()
    exchange = HeartbeatExchange({}, clock, lambda *_: True)
    exchange.take(2, Heartbeats(1, 0, WALL_MS, ()))

    exchange.take(2, Heartbeats(2, 0, WALL_MS - 3_600_000, ()))

    assert exchange.walls_ms() == {2: WALL_MS - 3_600_000}


def test_a_message_that_waited_in_a_socket_does_not_set_a_peers_clock_back() -> None:
    """A process that was stopped reads old messages first. By these, all clocks but its own would be late."""
    clock = Clock()
    exchange = HeartbeatExchange({}, clock, lambda *_: True)
    exchange.take_replies(2, HeartbeatReplies(int(63.99e9), 1, WALL_MS, (), ()))

    clock.now += 2.0
    exchange.take_replies(2, HeartbeatReplies(int(64.01e9), 2, WALL_MS + 20, (), ()))
    exchange.take(2, Heartbeats(1, 2, WALL_MS + 30, ()))

    assert exchange.walls_ms() == {2: WALL_MS + 2000}


def test_an_old_clock_reading_is_replaced_by_a_less_certain_new_one() -> None:
    """On a network that became slow no message is as certain as the first, but clocks may have moved."""
    clock = Clock()
    exchange = HeartbeatExchange({}, clock, lambda *_: True)
    exchange.take_replies(2, HeartbeatReplies(int(63.99e9), 1, WALL_MS, (), ()))

    clock.now += 6.0
    exchange.take_replies(2, HeartbeatReplies(int(69.75e9), 2, WALL_MS - 500, (), ()))

    assert exchange.walls_ms() == {2: WALL_MS - 500}


def test_the_known_clock_of_a_peer_ends_with_its_connection() -> None:
    """The next connection may be to another process."""
    exchange = HeartbeatExchange({}, Clock(), lambda *_: True)
    exchange.take(2, Heartbeats(1, 0, WALL_MS, ()))

    exchange.disconnected(2)

    assert exchange.walls_ms() == {}
