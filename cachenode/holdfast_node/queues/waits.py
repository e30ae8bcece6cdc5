"""Waits for something to happen in a change queue, without polling.

A waiter registers with the replicas on this node, and checks their state after each entry. If a shard has no
replica here, a node that has one does the waiting.

Invariant: only `stored` draws conclusions from a replica, and only after the replica has proven that it is up
to date. `for_page` merely gives a hint, which a linearizable Take follows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from holdfast._shared.consumers import wait_advice
from holdfast._shared.retry import is_transient
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import changes_pb2 as pb

from holdfast_node import limits
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.queues.queues import abandon
from holdfast_node.requests import admission, messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.replica_choice import ranked
from holdfast_node.rpc.cache.shard_calls import PAUSE_S
from holdfast_node.rpc.callbacks import caught_up
from holdfast_node.shard.shard import Shard

REVIEW_S: Final = 1.0
"""How often a waiter chooses its replicas again, because they may be cut off or their node may stop."""
DUE_SHARE: Final = 0.75
"""The share of a full page at which gathering ends.

More changes arrive before the page is taken, and any that do not fit would need a second page.
"""


class _Waiters:
    """The callbacks that wait on one replica.

    Thousands of calls may wait for their writes, so their callbacks run only after a confirmation.
    """

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._seen: object = None
        self.checks: dict[Callable[[], None], None] = {}
        self.checks_after_confirm: dict[Callable[[], None], None] = {}

    def after_entry(self) -> None:
        for check in self.checks:
            check()
        if self.checks_after_confirm:
            state = self._shard.state
            seen = state.sealed, [(queue, queue.confirmations) for queue in state.queues.values()]
            if seen != self._seen:
                self._seen = seen
                for check in self.checks_after_confirm:
                    check()


def _revision_to_copy(shard: Shard, place: bytes) -> int:
    """Returns the key's revision if a consumer waits only for the key's copy, and otherwise 0.

    Such a consumer may be newer than the key.
    """
    record, queues = shard.state.get(place), shard.state.queues.values()
    waiting = [name for name, it in shard.state.verdicts(place, shard.state.revision).items() if it is None]
    changes = [queue.change_of(place) for queue in queues if queue.consumer.name in waiting]
    return record.revision if record and any(each is None or each.copied for each in changes) else 0


def _shown(reason: str, request: pb.ChangesWaitRequest, call: Call) -> str:
    """Returns a consumer's reason as the caller may see it. A database may have quoted the row."""
    if call.caller.may_read(request.namespace, request.key):
        return reason
    return "only a user who may read the key is told why"


class QueueWaits:
    """The calls that wait at this node for a page of changes, or until a change is stored."""

    def __init__(self, context: NodeContext, forwarder: Forwarder) -> None:
        self._context, self._forwarder = context, forwarder
        self._waiters: dict[Shard, _Waiters] = {}

    async def for_page(self, request: pb.ChangesTakeRequest, consumer: int, until: float, call: Call) -> None:
        """Waits until the consumer may have changes in the requested range, or until time `until`."""
        context, span = self._context, KeyRange(getattr(request, "from"), request.until)

        def has_page(shard: Shard) -> bool:
            queue = shard.state.queues.get(consumer)
            return (
                queue is None or bool(shard.state.sealed) or queue.has_page(span.intersect(shard.entry.range))
            )

        while (left_s := min(until - context.now(), REVIEW_S)) > 0 and not context.closing:
            shards, addresses = [], set()
            for entry in context.routing.map.overlapping(request.namespace, span):
                if (shard := self._local(entry)) is not None:
                    shards.append(shard)
                elif not call.is_forwarded:
                    addresses.add(self._other_node(entry))
            if "" in addresses or any(map(has_page, shards)):
                return
            forwarded = [
                asyncio.create_task(self._forward(address, request, 2 * REVIEW_S, call))
                for address in addresses
            ]
            try:
                if await self._until(shards, has_page, left_s, forwarded):
                    return
            finally:
                abandon(forwarded)

    async def gather(self, request: pb.ChangesTakeRequest, consumer: int, timeout_s: float) -> None:
        """Waits for more changes to accumulate in the consumer's queue.

        The wait ends early if there are enough for a page, or if a call on this node is waiting for a write
        to be stored.
        """
        span = KeyRange(getattr(request, "from"), request.until)
        entries = self._context.routing.map.overlapping(request.namespace, span)
        shards = [shard for shard in map(self._local, entries) if shard is not None]
        limit = request.limit or limits.PAGE_CHANGES_MAX
        size = min(request.page_bytes or limits.SCAN_BYTES_MAX, limits.SCAN_BYTES_MAX)

        def is_due(shard: Shard) -> bool:
            queue, waiters = shard.state.queues.get(consumer), self._waiters.get(shard)
            if queue is None or (waiters is not None and waiters.checks_after_confirm):
                return True
            return max(queue.records.key_count / limit, queue.records.byte_count / size) >= DUE_SHARE

        if not any(map(is_due, shards)):
            await self._until(shards, is_due, timeout_s)

    async def stored(self, request: pb.ChangesWaitRequest, place: bytes, call: Call) -> None:
        """Waits until consumers have confirmed the write.

        Raises HoldfastError if it is refused, may have been missed, or is still pending at the deadline.
        """
        context = self._context
        late = error(Reason.DEADLINE, "the deadline passed before the key's shard answered")
        while (left_s := call.deadline - context.now()) > 0:
            entry = context.routing.map.at(request.namespace, place)
            if refusal := admission.stopped(context):
                raise refusal
            if entry is None:
                raise context.routing.unknown_namespace(request.namespace)
            try:
                if (shard := self._local(entry)) is not None:
                    if not (names := await self._unconfirmed(shard, request, place, left_s, call)):
                        return
                    message = f"the write still waits for consumer {', '.join(names)}"
                    reasons = (
                        queue.refusal_of(place)
                        for queue in shard.state.queues.values()
                        if queue.consumer.stores
                    )
                    message += "".join(f" ({_shown(each, request, call)})" for each in reasons if each)
                    late = error(Reason.DEADLINE, f"{message}: {wait_advice(request.namespace)}")
                elif not call.is_forwarded and (address := self._other_node(entry)):
                    await self._forward(address, request, min(left_s, 4 * REVIEW_S), call)
                    return
                else:
                    raise error(Reason.NO_QUORUM, f"no replica of shard {entry.group} answers")
            except HoldfastError as exc:
                if not is_transient(exc.reason) or (call.is_forwarded and self._local(entry) is None):
                    raise
                if exc.reason is not Reason.DEADLINE or context.now() < call.deadline:
                    late = exc.with_traceback(None)
                await asyncio.sleep(min(PAUSE_S, max(0.0, call.deadline - context.now())))
        raise late

    async def _unconfirmed(
        self, shard: Shard, request: pb.ChangesWaitRequest, place: bytes, left_s: float, call: Call
    ) -> list[str]:
        """Waits briefly, and returns the consumers that have still not confirmed the write.

        Raises HoldfastError if, for example, a consumer has refused it.
        """
        until = self._context.now() + min(left_s, REVIEW_S)
        try:
            async with asyncio.timeout(left_s):
                await caught_up(shard)
        except TimeoutError:
            raise error(Reason.DEADLINE, "the deadline passed before the key's shard answered") from None
        if request.revision > shard.state.revision:
            why = f"is {request.revision}, but the key's shard has only reached {shard.state.revision}"
            raise messages.invalid("revision", why)
        revision = request.revision or shard.state.revision
        if not (before := shard.state.verdicts(place, revision)):
            message = f"no consumer of namespace {request.namespace} stores this key: see `holdfast job list`"
            raise error(Reason.UNKNOWN_CONSUMER, message, field="key")

        def is_decided(_: Shard) -> bool:
            verdicts = shard.state.verdicts(place, revision).values()
            return None not in verdicts or any(verdicts) or bool(shard.state.sealed)

        if not is_decided(shard):
            # Later attempts wait for the same write.
            request.revision = request.revision or _revision_to_copy(shard, place) or revision
            await self._until([shard], is_decided, until - self._context.now(), after_confirm=True)
        verdicts = shard.state.verdicts(place, revision)
        for name in before:
            verdict = verdicts.get(name, "")
            if verdict:
                reason = _shown(verdict, request, call)
                raise error(Reason.NOT_STORED, f"consumer {name} has refused the key: {reason}")
            if verdict == "" and shard.state.has_missed(name, place, request.revision):
                message = (
                    f"consumer {name} may not have received the write: its queue was dropped, or began"
                    " later, or many changes were discarded. Write the key again, and wait for that revision"
                )
                raise error(Reason.UNKNOWN_CONSUMER, message, field="revision")
        return [name for name in before if verdicts.get(name, "") is None]

    async def _until(
        self,
        shards: Sequence[Shard],
        holds: Callable[[Shard], bool],
        timeout_s: float,
        others: Sequence[asyncio.Task[Any]] = (),
        *,
        after_confirm: bool = False,
    ) -> bool:
        """Waits until the condition holds for a replica, or another task ends. Returns False on a timeout."""
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        registered = []
        for shard in shards:

            def check(shard: Shard = shard) -> None:
                if not woken.done() and holds(shard):
                    woken.set_result(None)

            waiters = self._waiters.get(shard) or self._waiters.setdefault(shard, _Waiters(shard))
            checks = waiters.checks_after_confirm if after_confirm else waiters.checks
            checks[check], shard.after_entry = None, waiters.after_entry
            shard.expect_readers()
            registered.append((shard, waiters, checks, check))
            if after_confirm:  # a Take that gathers changes must continue now
                waiters.after_entry()
        try:
            done, _ = await asyncio.wait([woken, *others], timeout=timeout_s, return_when="FIRST_COMPLETED")
            return bool(done)
        finally:
            for shard, waiters, checks, each in registered:
                del checks[each]
                if not (waiters.checks or waiters.checks_after_confirm):
                    del self._waiters[shard]
                    shard.after_entry = None

    def _local(self, entry: MapEntry) -> Shard | None:
        """Returns this node's replica of the shard, or None if there is none or it is cut off."""
        shard = self._context.routing.group(entry.group)
        return shard if shard is not None and not shard.group.stopped and shard.group.has_quorum() else None

    def _other_node(self, entry: MapEntry) -> str:
        """Returns the address of a connected replica, preferably the leader, or '' if there is none."""
        context = self._context
        nodes = [each.node for each in entry.replicas if each.node != context.node]
        nodes = ranked(context, filter(context.is_connected, nodes), entry.leader)
        return context.address_of(nodes[0]) if nodes else ""

    async def _forward(self, address: str, request: Any, timeout_s: float, call: Call) -> None:
        headers = self._forwarder.forwarding(call.caller.forwarded())
        await self._forwarder.ask(address, request, timeout_s, metadata=headers)
