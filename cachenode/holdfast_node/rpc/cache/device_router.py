"""Turns the device operations of a session's frame into operations on their keys.

A get travels as the get of the device's key, and an update as its compare-and-set. Whatever needs more than
that one operation goes to the relay, which passes it to Devices.

Invariants:
- The operations of a device keep their order. They are held while an update before them has no outcome, and
  once one of them has gone to the relay, all later ones follow it.
- An update goes to the relay only if its compare-and-set has certainly had no effect.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final, Protocol, cast

from holdfast.errors import HoldfastError
from holdfast.types import Outcome
from holdfast.v1.devices_pb2 import DevicesUpdateRequest

from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.op import COMPARE_AND_SET, GET, DeviceCall, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.requests.batch import Batch, Reply, Settled
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor
from holdfast_node.requests.stages import COLLECT
from holdfast_node.rpc.cache.device_operations import DeviceOperations, Prepared, Updater

HELD_MAX: Final = 8
"""The most operations that are routed again after waiting behind one update.

More than this go to the relay, because sorting them again after each update would take too long.
"""

_Updates = dict[bytes, tuple[Prepared, Op]]
"""Prepared updates by key, each with the client's operation."""


class Stream(Protocol):
    """The part of a stream that the router uses."""

    context: NodeContext
    executor: Executor
    call: Call
    is_over: bool

    @property
    def devices(self) -> DeviceOperations: ...


class Destinations(Protocol):
    """The methods of a frame to which the router passes operations."""

    def execute(self, data: list[bytes], ops: list[Op | DecodeError]) -> None: ...
    def relay(self, operations: Sequence[bytes]) -> None: ...
    def record_updates(self, writes: Sequence[Op]) -> None: ...


class DeviceRouter:
    """Routes the device operations of one frame."""

    def __init__(self, stream: Stream, frame: Batch, destinations: Destinations) -> None:
        self._stream = stream
        self._frame = frame
        self._destinations = destinations
        self._relayed_keys: set[bytes] = set()
        self._held: dict[bytes, list[Op]] = {}
        self._released: list[bytes] = []  # keys of `_held` that are ready to be routed

    def route(self, data: Sequence[bytes], ops: Sequence[Op | DecodeError]) -> None:
        """Executes, relays or holds back each operation. The frame must already have counted them.

        Operations on plain keys pass straight through.
        """
        context, frame = self._stream.context, self._frame
        # Without the permission for the key, only Devices can decide whether the caller is the device itself.
        readable, writable = (
            frame.caller.usable(frame.namespace) if context.authorizer.is_active else ((b"",), (b"",))
        )
        skip = context.key_offset(frame.namespace)
        kept_data, kept_ops, relayed = [], [], []
        prepared: _Updates = {}
        updater: Updater | None = None
        for encoded, op in zip(data, ops, strict=True):
            if type(op) is Op and type(call := op.feature) is DeviceCall:
                key, is_free = op.key, op.key not in self._relayed_keys
                if key in self._held:
                    self._held[key].append(op)
                    continue
                if call.update is not None and is_free and key.startswith(writable, skip):
                    updater = updater or self._stream.devices.updater(frame)
                    if self._prepare(updater, op, call.update, prepared):
                        continue
                if not (op.kind == GET and is_free and key.startswith(readable, skip)):
                    self._relayed_keys.add(key)
                    relayed.append(encoded)
                    continue
            kept_data.append(encoded)
            kept_ops.append(op)
        if prepared:
            self._write(prepared)
        if relayed:
            self._destinations.relay(relayed)
        if kept_ops:
            self._destinations.execute(kept_data, kept_ops)

    def _prepare(self, updater: Updater, op: Op, request: DevicesUpdateRequest, prepared: _Updates) -> bool:
        """Adds a device update to `prepared`, or queues it behind an earlier update of the device.

        Returns False if the update must go to the relay instead.
        """
        if self._stream.call.is_abandoned or self._stream.call.is_behind:
            return False  # after a pause of the node, the gateway finds out whether the client has given up
        if update := updater.prepare(op, request):
            self._held[op.key], prepared[op.key] = [], (update, op)
        elif updater.wait(op, partial(self._release, op.key)):
            self._held[op.key] = [op]
        return op.key in self._held

    def _write(self, prepared: _Updates) -> None:
        """Executes the compare-and-sets of the prepared updates as one batch.

        The batch needs no session, because it is never sent again, and documents recognise a client's retry.
        """
        frame = self._frame
        caller, reply = frame.caller.cleared(frame.namespace, None), partial(self._handle_reply, prepared)
        batch = Batch(caller, frame.namespace, b"", reply, began=frame.began, deadline=frame.deadline)
        batch.units = frame.units
        writes = [update.op for update, _ in prepared.values()]
        self._destinations.record_updates(writes)
        self._stream.executor.run(batch, [update.data for update, _ in prepared.values()], writes)

    def _handle_reply(self, prepared: _Updates, reply: Reply) -> None:
        assert isinstance(reply, Settled), "the batch has only writes"
        ops: list[Op] = []
        outcomes: list[OpResult | HoldfastError] = []
        for at, write in enumerate(reply.ops):
            outcome = reply.outcome if isinstance(reply.outcome, HoldfastError) else reply.outcome[at]
            key = write.key
            update, op = prepared.pop(key)
            update.end()
            if isinstance(outcome, OpResult) and not outcome.error:
                answered = DeviceCall(b"", result=update.result(outcome.revision))
                ops.append(Op(op.sequence, COMPARE_AND_SET, key, feature=answered))
                outcomes.append(outcome)
            elif isinstance(outcome, HoldfastError) and outcome.outcome is Outcome.UNKNOWN:
                later, self._held[key] = self._held[key], []  # they must not overtake the client's retry
                ops += [op, *later]
                outcomes += [outcome, *[outcome.under(Outcome.REFUSED)] * len(later)]
            else:
                self._relayed_keys.add(key)
                self._held[key].insert(0, op)
            self._release(key)
        if ops:
            self._frame.reply(
                Settled(self._frame, reply.shard, ops, outcomes, reply.times, reply.applied_index)
            )

    def _release(self, key: bytes) -> None:
        """Schedules the routing of a device's held operations.

        They cannot be routed at once, because the shard is in the middle of a turn.
        """
        if not self._held[key]:
            del self._held[key]
            return
        if not self._released:
            self._stream.context.stages.soon(COLLECT, self._route_released)
        self._released.append(key)

    def _route_released(self) -> None:
        keys, self._released = self._released, []
        self._relayed_keys.update(key for key in keys if len(self._held[key]) > HELD_MAX)
        released = [each for key in keys for each in self._held.pop(key)]
        if not self._stream.is_over:
            self.route([cast("DeviceCall", op.feature).data for op in released], released)
