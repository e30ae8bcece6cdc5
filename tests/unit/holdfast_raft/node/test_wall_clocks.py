"""What a node learns of its peers' wall clocks from their replies."""

from __future__ import annotations

import pytest
from holdfast_raft.node.wall_clocks import WallClocks

WALL_MS = 1_700_000_000_000
HOUR_MS = 3_600_000


class Node:
    """A node with clocks that the test sets, and with node 2 as its peer."""

    def __init__(self) -> None:
        self.now, self.suspended, self.error_ms = 64.0, 0.0, 0
        self.walls = WallClocks(self)
        self.walls.connected(2)

    def monotonic(self) -> float:
        return self.now

    def elapsed(self) -> float:
        return self.now + self.suspended

    def right_ms(self) -> int:
        return WALL_MS + round(1000 * self.elapsed())

    def wall_ms(self) -> int:
        return self.right_ms() + self.error_ms

    def ask(self, *, there: float = 0.0, back: float = 0.0, error_ms: int = 0) -> None:
        """A heartbeat and its reply take these times. error_ms: of the peer's clock."""
        asked_at = self.now
        self.now += there
        wall_ms = self.right_ms() + error_ms
        self.now += back
        self.walls.record_reply(2, wall_ms, asked_at)

    def peer_error_ms(self) -> int | None:
        """How wrong the peer's clock seems to be."""
        offset_ms = self.walls.peer_offsets_ms(self.walls.own_offset_ms()).get(2)
        return None if offset_ms is None else round(offset_ms - WALL_MS)


@pytest.mark.parametrize(("there", "back"), [(0.0, 0.0), (0.25, 0.0), (0.0, 0.25), (0.125, 2.0)])
def test_no_delay_makes_right_clocks_look_different(there: float, back: float) -> None:
    """Neither that of the heartbeat nor that of its reply."""
    node = Node()
    node.ask(there=there, back=back)

    assert node.peer_error_ms() == 0


@pytest.mark.parametrize("error_ms", [HOUR_MS, -HOUR_MS, 300])
def test_a_jump_of_this_nodes_clock_does_not_change_the_known_clock_of_a_peer(error_ms: int) -> None:
    """Otherwise all peers would seem to agree with a clock that has just jumped."""
    node = Node()
    node.ask()
    node.error_ms = error_ms
    node.now += 2.5

    assert node.peer_error_ms() == 0


def test_a_clock_that_differs_counts_with_the_time_that_it_has_surely_passed() -> None:
    """As if its reply had taken no time."""
    node = Node()
    node.ask(there=0.125, back=0.125, error_ms=5000)

    assert node.peer_error_ms() == 5000 - 125


def test_a_jump_of_a_peers_clock_is_known_with_its_next_reply_however_slow() -> None:
    """A range that contradicts the known one replaces it."""
    node = Node()
    node.ask()
    node.ask(there=1.0, error_ms=-HOUR_MS)

    assert node.peer_error_ms() == -HOUR_MS


def test_a_reply_that_waited_in_a_socket_does_not_replace_a_quick_one() -> None:
    """By that reply, this node's wrong clock could be right."""
    node = Node()
    node.error_ms = 1500
    node.ask()
    node.ask(back=2.0)

    assert node.peer_error_ms() == 0


def test_an_old_reply_is_replaced_by_a_less_certain_new_one() -> None:
    """On a network that became slow no reply is as certain as the first, but clocks may have drifted."""
    node = Node()
    node.ask(error_ms=-500)
    node.now += 6.0
    node.ask(there=0.25, error_ms=-600)

    assert node.peer_error_ms() == -600


def test_a_suspension_of_the_machine_does_not_set_a_peers_clock_back() -> None:
    """Neither the known one, nor by the reply to a heartbeat from before."""
    node = Node()
    node.ask()
    asked_at, wall_ms = node.now, node.right_ms()
    node.suspended, node.now = 600.0, node.now + 0.125
    node.walls.record_reply(2, wall_ms, asked_at)

    assert node.peer_error_ms() == 0


def test_the_known_clock_of_a_peer_ends_with_its_connection() -> None:
    """The next connection may be to another process."""
    node = Node()
    node.ask()
    node.walls.disconnected(2)

    assert node.peer_error_ms() is None
    assert node.walls.peers_to_probe(node.now) == []


def test_a_peer_is_asked_until_it_replies_and_then_twice_a_second() -> None:
    """Also if it follows none of this node's groups."""
    node = Node()
    unknown = [node.walls.peers_to_probe(node.now), node.walls.peers_to_probe(node.now + 0.1)]
    node.ask()

    assert unknown == [[2], [2]]
    assert [node.walls.peers_to_probe(node.now + later) for later in (0.4, 0.5, 0.6)] == [[], [2], []]


@pytest.mark.parametrize("error_ms", [-20, 20])
@pytest.mark.parametrize(("there", "back"), [(0.0, 0.75), (0.75, 0.0)])
def test_no_delay_enlarges_a_small_difference_of_clocks(error_ms: int, there: float, back: float) -> None:
    """Synchronized clocks are never exactly equal."""
    node = Node()
    node.error_ms = error_ms
    node.ask(there=there, back=back)

    assert abs(node.peer_error_ms()) <= 20
