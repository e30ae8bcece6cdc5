"""Bugs in the path of gets. The simulator has no calls and frames, so test_service_gets.py finds them."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

READS = "docs/internals/replication.md#reads"

_REVOKED = "test_a_permission_that_is_revoked_meanwhile_gives_no_value"
_LIMIT = "test_a_new_limit_holds_for_the_next_get"
_MAP = "test_a_new_map_holds_for_the_next_get"
_WRITES = "test_a_get_sees_the_earlier_writes_of_its_frame"
_MEMORY = "test_only_large_values_wait_for_memory"


def _never(module: str, condition: str) -> Edit:
    return Edit(module, condition, f"(False and {condition})")


def _always(module: str, condition: str) -> Edit:
    return Edit(module, condition, f"(True or {condition})")


_TESTS = {
    Bug(
        name="get-ignores-seal",
        what="a get takes its value from a sealed shard",
        rule=READS,
        shown_by="the shard is sealed while the get waits for its round",
        edits=(
            Edit(
                "holdfast_node.shard.reads",
                "        if shard.moved is not None and read.level is not _ANY",
                "        if shard.moved is not None and read.level is _SESSION",
            ),
        ),
    ): "test_a_shard_that_is_sealed_meanwhile_gives_no_value",
    Bug(
        name="get-shows-expired",
        what="a get returns a key whose deadline an applied stamp has reached",
        rule=READS,
        shown_by="more keys expire than one entry removes",
        edits=(
            Edit(
                "holdfast_node.shard.reads",
                "get_result(pages.get(op.key), now_ms, hide_at)",
                "get_result(pages.get(op.key), now_ms, 0)",
            ),
        ),
    ): "test_a_key_that_expires_meanwhile_is_absent_before_its_removal",
    Bug(
        name="get-shows-overdue",
        what="a linearizable get returns an overdue key without waiting for a stamp",
        rule=READS,
        shown_by="the deadline of the key passes while the get waits for its round",
        edits=(_never("holdfast_node.shard.reads", "state.is_due(read.ops, due_ms)"),),
    ): "test_a_key_that_becomes_overdue_meanwhile_waits_for_a_stamp",
    Bug(
        name="get-ignores-mirror",
        what="a get is reported as linearizable although another cluster takes the writes",
        rule=READS,
        shown_by="the namespace is superseded while the get waits for its round",
        edits=(_never("holdfast_node.shard.reads", "shard.state.policy.mirror.role"),),
    ): "test_a_namespace_that_is_superseded_meanwhile_promises_nothing",
    Bug(
        name="get-keeps-permission",
        what="a get is answered by the permissions of its arrival",
        rule="Rights",
        shown_by="the permission is revoked while the get waits for its round",
        edits=(_always("holdfast_node.requests.answers", "self._is_still_permitted(read)"),),
    ): _REVOKED,
    Bug(
        name="call-keeps-limits",
        what="unary gets remember that their tenant needs no queue",
        rule="Limits",
        shown_by="a namespace gets a limit after its first get",
        edits=(
            Edit(
                "holdfast_node.requests.arrivals",
                "tenant.queue.is_needed",
                "vars(self).setdefault('q', tenant.queue.is_needed)",
            ),
        ),
    ): _LIMIT,
    Bug(
        name="call-keeps-routing",
        what="unary gets remember the shards of their namespace",
        rule=READS,
        shown_by="a shard moves away before its old replica has applied the seal",
        edits=(
            Edit(
                "holdfast_node.node.shard_routing",
                '("map", "_serving", "_shard_tables", "_sole")',
                '("map", "_serving", "_sole")',
            ),
        ),
    ): _MAP,
    Bug(
        name="get-overtakes-write",
        what="a get does not wait for an earlier write of its key in the same frame",
        rule=READS,
        shown_by="the round ends before the write is committed",
        edits=(_never("holdfast_node.requests.executor", "read.key in self._keys"),),
    ): _WRITES,
    Bug(
        name="columns-overtake-write",
        what="a GetMany does not wait for an earlier write of one of its keys in the same frame",
        rule=READS,
        shown_by="the round ends before the write is committed",
        edits=(_always("holdfast_node.requests.executor", "self._keys.isdisjoint(read.many.keys)"),),
    ): _WRITES,
    Bug(
        name="get-overtakes-range",
        what="a get does not wait for an earlier delete of a range in the same frame",
        rule=READS,
        shown_by="the round ends before the delete is committed",
        edits=(_never("holdfast_node.requests.executor", "write.range is not None"),),
    ): _WRITES,
    Bug(
        name="get-overtakes-piece",
        what="a get does not wait for the writes of an earlier piece of its frame",
        rule=READS,
        shown_by="a queue starts the frame in pieces, and the round ends before the write is committed",
        edits=(_never("holdfast_node.requests.executor", "batch.earlier is not None"),),
    ): _WRITES,
    Bug(
        name="get-ignores-memory",
        what="a get takes a large value although the node has no memory for its response",
        rule="Limits",
        shown_by="slow readers hold all memory for responses",
        edits=(_always("holdfast_node.requests.answers", "self._unsent.has_capacity"),),
    ): _MEMORY,
    Bug(
        name="call-skips-queue",
        what="unary gets start without the queue of their tenant",
        rule="Limits",
        shown_by="a namespace is at its limit",
        edits=(_never("holdfast_node.requests.arrivals", "tenant.queue.is_needed"),),
    ): _LIMIT,
    Bug(
        name="frame-reads-for-free",
        what="the answers to the gets of a frame do not count against the limit, so its tenant never waits",
        rule="Limits",
        shown_by="a namespace with a limit on bytes reads a large value",
        edits=(_never("holdfast_node.rpc.cache.stream", "frame.pays_for_bytes"),),
    ): _LIMIT,
}
GET_BUGS = tuple(_TESTS)
FOUND_BY = {bug.name: test for bug, test in _TESTS.items()}
"""The test that fails with each bug."""
