"""The headers of a gRPC call that a connection must not remember for the next one."""

from __future__ import annotations

from types import SimpleNamespace

from holdfast_node.network import grpc_connection


class NoHeaders(dict):
    """Records the names that are looked for."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: set[bytes] = set()

    def __contains__(self, name) -> bool:
        self.asked.add(name)
        return False

    def get(self, name, default=None):
        self.asked.add(name)
        return default


def test_every_header_that_describes_a_call_is_listed_as_of_one_call() -> None:
    """A call with no listed header is not described, so an unlisted one would be ignored."""
    fields = NoHeaders()

    grpc_connection.GrpcConnection._apply_optional_headers(None, SimpleNamespace(), fields, [])

    # The idempotency key is taken from each call, even if its other headers are remembered.
    assert fields.asked - grpc_connection._PER_CALL_HEADERS == {grpc_connection._IDEMPOTENCY}
