"""The relay between regions, on sockets that keep packets apart as a TUN device does."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from holdfast_chaos.regions.relay import relay

pytestmark = pytest.mark.extended


@contextmanager
def relayed(delay_s):
    with ExitStack() as stack:
        pairs = [socket.socketpair(type=socket.SOCK_SEQPACKET) for _ in range(3)]
        (left, one), (right, other), (stop, stopped) = (
            [stack.enter_context(s) for s in pair] for pair in pairs
        )
        thread = stack.enter_context(ThreadPoolExecutor(1))
        thread.submit(relay, delay_s, one.fileno(), other.fileno(), stopped.fileno())
        stack.callback(stop.close)
        yield left, right


def test_packets_pass_in_both_directions_and_in_order():
    """Each stays one packet."""
    with relayed(0.01) as (left, right):
        for packet in (b"a", b"b", b"c"):
            left.send(packet)
        right.send(b"back")

        assert [right.recv(10) for _ in range(3)] + [left.recv(10)] == [b"a", b"b", b"c", b"back"]


def test_a_packet_waits_for_its_time():
    """And the relay ends although one is under way."""
    with relayed(3600) as (left, right):
        left.send(b"a")
        right.settimeout(0.05)

        with pytest.raises(TimeoutError):
            right.recv(10)
