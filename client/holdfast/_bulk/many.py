"""Runs many independent operations (`get_many`, `put_many`) with a bounded number in flight.

Invariants:

- All operations share one deadline. If the caller set no timeout for the whole list, every response extends
  the deadline, so a slow machine gets more time but an unresponsive cluster is still reported promptly. In
  that mode, a read that timed out while waiting behind others is sent again.
- An operation that was refused by a namespace limit is sent again when it reaches the front of the queue,
  unless a later write has the same key. A list therefore proceeds at the permitted rate, even if the
  operations in flight would together take longer than the timeout.
- No operation remains in flight after `run_all` ends. If the caller cancels it, all unfinished operations are
  cancelled.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import AbstractContextManager, nullcontext
from itertools import chain
from typing import Final

from holdfast._bulk.ranges import Backend
from holdfast._session.binding import Binding
from holdfast._session.call import WRITE, Answer, Call
from holdfast._session.streams.stream import WIDE_FRAME_OPERATIONS_MAX
from holdfast._shared.protocol.argument_types import invalid, wrong_type
from holdfast._shared.protocol.arguments import key_bytes, value_bytes
from holdfast._shared.protocol.wire import Kind, size_of
from holdfast._shared.retry import is_final, is_rate_limited, is_transient
from holdfast.errors import HoldfastError, InvalidError, Reason, SomeFailedError, error
from holdfast.shardmap import ShardMap
from holdfast.types import Outcome, PutResult, Reading

Items = Mapping[str, str | bytes] | Mapping[bytes, str | bytes] | Iterable[tuple[str | bytes, str | bytes]]

IN_FLIGHT_MAX: Final = 1024  # eight full frames; more would only wait in the client
DEVICES_IN_FLIGHT_MAX: Final = 256  # the write of a device takes a node four times as long
IN_FLIGHT_BYTES_MAX: Final = 1 << 24  # a few frames of large values, so that none waits long to be sent
SHARD_RUN: Final = 64  # consecutive operations for one shard; those in flight still keep 16 shards busy
# The largest share of the remaining time to wait for a limit, so that the session can honour the retry delay.
LIMIT_WAIT_SHARE: Final = 0.5


def keys_of(keys: Iterable[str | bytes]) -> list[bytes]:
    """Converts the keys of `get_many` to bytes. Raises InvalidError with the position of an invalid key."""
    if isinstance(keys, str | bytes | bytearray | memoryview) or not isinstance(keys, Iterable):
        raise wrong_type("keys", "a list of keys", keys, "[key]")
    encoded: list[bytes] = []
    for at, key in enumerate(keys):
        try:
            encoded.append(key_bytes(key))
        except InvalidError as exc:
            raise _with_position(at, exc) from None
    return encoded


def pairs_of(items: Items) -> list[tuple[bytes, bytes]]:
    """Converts the items of `put_many` to bytes. Raises InvalidError with the position of an invalid item."""
    pairs = items.items() if isinstance(items, Mapping) else items
    if isinstance(pairs, str | bytes | bytearray | memoryview) or not isinstance(pairs, Iterable):
        raise wrong_type("items", "a dict, or a list of pairs (key, value)", pairs)
    encoded: list[tuple[bytes, bytes]] = []
    for at, pair in enumerate(pairs):
        key, value = pair if type(pair) is tuple and len(pair) == 2 else _pair(pair, at)
        try:
            encoded.append((key_bytes(key), value_bytes(value)))
        except InvalidError as exc:
            raise _with_position(at, exc) from None
    return encoded


def _pair(given: object, at: int) -> tuple[str | bytes, str | bytes]:
    """Converts an ordered iterable of two items to a pair.

    It rejects strings, which would be split into characters, and sets, which have no order.
    """
    if isinstance(given, str | bytes | bytearray | memoryview | Mapping | AbstractSet) or not isinstance(
        given, Iterable
    ):
        raise wrong_type("items", f"a pair (key, value) at position {at}", given)
    parts = tuple(given)
    if len(parts) != 2:
        raise invalid("items", f"expected a pair (key, value) at position {at}, got {len(parts)} parts")
    return parts


def _with_position(position: int, exc: InvalidError) -> HoldfastError:
    message = f"{exc.message} (at position {position})"
    return type(exc)(exc.reason, message, field=exc.field)


def span(backend: Backend, name: str, namespace: str) -> AbstractContextManager[None]:
    """Returns a context manager that traces all operations inside it as one span."""
    tracer = getattr(backend, "tracer", None)  # only a session has one
    return tracer.span(name, namespace) if tracer is not None and tracer.lacks_span() else nullcontext()


async def run_all[T](
    backend: Backend,
    namespace: str,
    operations: Sequence[tuple[bytes, Kind]],
    level: int,
    timeout_s: float,
    result_of: Callable[[Answer], T],
    *,
    extend_deadline: bool = False,
    make: type[Call] = Call,
) -> list[T]:
    """Runs operations and returns their results in order. Raises SomeFailedError if any has failed.

    Args:
        backend: The backend that executes the operations.
        namespace: The namespace of all keys.
        operations: Pairs of a key and an encoded operation.
        level: The read level, or `WRITE`.
        timeout_s: The timeout for the whole list.
        result_of: Converts a response to a result.
        extend_deadline: Restart the timeout after every response, until an operation fails because the
            cluster cannot serve it.
        make: The class of the calls.
    """
    order = _order_of_sending(backend.map, namespace, operations)
    ordered = [operations[position] for position in order]
    outcomes = await _run_in_order(
        backend, namespace, ordered, level, timeout_s, result_of, extend_deadline=extend_deadline, make=make
    )
    return _results(outcomes, order, has_effect=level == WRITE)


async def _run_in_order[T](
    backend: Backend,
    namespace: str,
    operations: Sequence[tuple[bytes, Kind]],
    level: int,
    timeout_s: float,
    result_of: Callable[[Answer], T],
    *,
    extend_deadline: bool,
    make: type[Call],
) -> list[T | HoldfastError]:
    """Runs the operations with a limited number in flight, and returns each result or error."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    in_flight: deque[asyncio.Future[Answer]] = deque()
    in_flight_bytes, in_flight_max = 0, IN_FLIGHT_MAX if make is Call else DEVICES_IN_FLIGHT_MAX
    deadlines: list[float] = []  # one for each operation
    outcomes: list[T | HoldfastError] = []

    async def end_first() -> None:
        nonlocal deadline, extend_deadline, in_flight_bytes
        try:
            outcomes.append(result_of(await in_flight[0]))
            if extend_deadline:
                deadline = loop.time() + timeout_s
        except HoldfastError as failure:
            at, now = len(outcomes), loop.time()
            ran_out = now >= deadlines[at]  # a timed-out call may report an earlier failure
            is_late = failure.reason is Reason.DEADLINE or (ran_out and is_transient(failure.reason))
            # If other reads have completed meanwhile, the node is merely busy with large values.
            is_overtaken = level != WRITE and extend_deadline and is_late and now < deadline
            if is_overtaken or _waits_for_limit(failure, operations, at, level, deadline - now):
                key, kind = operations[at]
                deadlines[at] = deadline
                in_flight[0] = _submit(backend, namespace, key, kind, level, deadline - loop.time(), make)
                return
            outcomes.append(failure)
            extend_deadline = extend_deadline and is_final(failure.reason)
        in_flight.popleft()
        in_flight_bytes -= size_of(operations[len(outcomes) - 1][1])

    try:
        with Binding().applied():
            for key, kind in operations:
                size = size_of(kind)
                while len(in_flight) == in_flight_max or (
                    in_flight and in_flight_bytes + size > IN_FLIGHT_BYTES_MAX
                ):
                    await end_first()
                in_flight.append(_submit(backend, namespace, key, kind, level, deadline - loop.time(), make))
                deadlines.append(deadline)
                in_flight_bytes += size
            while in_flight:
                await end_first()
    finally:
        for call in in_flight:
            if not call.cancel() and not call.cancelled():
                call.exception()  # mark it as retrieved, or asyncio would log it
    return outcomes


def _order_of_sending(
    shards: ShardMap, namespace: str, operations: Sequence[tuple[bytes, Kind]]
) -> Sequence[int]:
    """Returns the operations' indexes in sending order, grouped into runs for the same shard.

    Operations on the same key keep their order. A frame costs a log entry or a read round for each of its
    shards. Without runs, a frame for 200 shards would pay that for every two or three keys.
    """
    if len(operations) <= WIDE_FRAME_OPERATIONS_MAX:
        return range(len(operations))
    runs: list[list[int]] = []
    latest: dict[int, list[int]] = {}  # by group
    for position, (key, _) in enumerate(operations):
        shard = shards.locate(namespace, key)
        group = shard.group if shard else 0
        if (run := latest.get(group)) is None or len(run) == SHARD_RUN:
            run = latest[group] = []
            runs.append(run)
        run.append(position)
    return list(chain.from_iterable(runs))


def _waits_for_limit(
    failure: HoldfastError, operations: Sequence[tuple[bytes, Kind]], at: int, level: int, left_s: float
) -> bool:
    """Returns whether to resend an operation that a namespace limit has refused.

    The retry delay must fit into the remaining time, and the retry must not overwrite a later write.
    """
    if failure.outcome is not Outcome.REFUSED or not is_rate_limited(failure):
        return False
    later = operations[at + 1 : at + IN_FLIGHT_MAX] if level == WRITE else ()
    return failure.retry_after_ms < 1000 * LIMIT_WAIT_SHARE * left_s and all(
        key != operations[at][0] for key, _ in later
    )


async def put_all(
    backend: Backend, namespace: str, writes: Sequence[tuple[bytes, Kind]], timeout_s: float
) -> None:
    """Runs the writes of `holdfast load`, which are already validated and each have their own TTL."""
    await run_all(backend, namespace, writes, WRITE, timeout_s, lambda _: None, extend_deadline=True)


def reading(answer: Answer) -> Reading:
    """Converts the response to a get into a `Reading`."""
    result, served = answer
    if type(result) is Reading:
        return result
    revision = result.revision
    # This costs half as much as the named tuple's constructor.
    return tuple.__new__(Reading, (result.value if revision else None, revision, result.ttl_ms, served))


def put_result(answer: Answer) -> PutResult:
    """Converts the response to an unconditional put into a `PutResult`."""
    return answer[0] if type(answer[0]) is PutResult else PutResult(answer[0].revision)


def _submit(
    backend: Backend, namespace: str, key: bytes, kind: Kind, level: int, left: float, make: type[Call]
) -> asyncio.Future[Answer]:
    """Submits an operation. Returns a failed future if it is too late or the client has been closed."""
    try:
        if left <= 0:
            raise error(Reason.DEADLINE, "not sent: the timeout for the whole list had passed")
        return backend.submit(namespace, key, key, kind, level, left, paced=True, make=make)
    except HoldfastError as failure:
        failed: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        failed.set_exception(failure)
        return failed


def _results[T](as_sent: Sequence[T | HoldfastError], order: Sequence[int], *, has_effect: bool) -> list[T]:
    """Returns the results in the caller's order, or raises SomeFailedError if any operation failed."""
    outcomes = list(as_sent)
    for position, outcome in zip(order, as_sent, strict=True):
        outcomes[position] = outcome
    results = [outcome for outcome in outcomes if not isinstance(outcome, HoldfastError)]
    failures = [outcome for outcome in as_sent if isinstance(outcome, HoldfastError)]
    if not failures:
        return results
    first = failures[0]  # later ones may only have waited behind it
    refused = not results and all(failure.outcome is Outcome.REFUSED for failure in failures)
    raise SomeFailedError(
        first.reason,
        f"{len(failures)} of {len(outcomes)} operations failed; the first error: {first.message}",
        outcome=Outcome.REFUSED if refused or not has_effect else Outcome.UNKNOWN,
        outcomes=tuple(outcomes),
    )
