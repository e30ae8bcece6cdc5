"""The states of a namespace's shards, without Raft. A seed splits, merges and restores them."""

from __future__ import annotations

import random

from holdfast.keys import KeyRange
from holdfast.types import Item
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State

from tests.entries import STAMP, apply, copy_of
from tests.property.cache_model import decode

KEYS = [b"%c%d" % (letter, number) for letter in b"ab" for number in range(6)]


class ShardRow:
    """The states of a namespace's shards, without Raft.

    Attributes:
        shards: (range, state), in order.
        policy: the namespace's. Each shard learns of a change at its own time.
    """

    def __init__(self, rng: random.Random, policy: Policy) -> None:
        self._rng, self.policy = rng, policy
        self.shards = [(EVERYWHERE, State(policy))]
        self.stamp = STAMP
        self._groups = 0

    def at(self, place: bytes) -> tuple[KeyRange, State]:
        return next(shard for shard in self.shards if place in shard[0])

    def items(self) -> dict[bytes, Item]:
        return {item.key: item for _, state in self.shards for item in state.scan().items}

    def execute(self, place: bytes, **fields: object) -> OpResult:
        """Runs the Operation with these fields in the shard of a place."""
        message, (_, state) = pb.Operation(sequence=1, **fields), self.at(place)
        if message.HasField("take"):
            return state.read(decode(message.SerializeToString()), 0, self.stamp)
        message.not_after_ms = self.stamp + 1000
        return apply(state, message.SerializeToString(), stamp=self.stamp)[0]

    def change_policy(self, **changes: object) -> None:
        self.policy = self.policy._replace(epoch=self.policy.epoch + 1, **changes)

    def learn(self) -> None:
        self._rng.choice(self.shards)[1].apply(commands.encode_policy(self.stamp, self.policy))

    def expire(self) -> None:
        self._rng.choice(self.shards)[1].apply(commands.encode_expire(self.stamp))

    def split(self) -> None:
        at = self._rng.randrange(len(self.shards))
        span, state = self.shards[at]
        if cuts := [key for key in KEYS[1:] if key in span and key != span.start]:
            cut, group = self._rng.choice(cuts), self._seal(state)
            parts = KeyRange(span.start, cut), KeyRange(cut, span.end)
            self.shards[at : at + 1] = [(part, state.cut(*part, group)) for part in parts]

    def merge(self) -> None:
        if len(self.shards) > 1:
            at = self._rng.randrange(len(self.shards) - 1)
            (lower, first), (upper, second) = self.shards[at : at + 2]
            whole = State.joined([first, second], [self._seal(first), self._seal(second)], first.policy)
            self.shards[at : at + 2] = [(KeyRange(lower.start, upper.end), whole)]

    def snapshot(self) -> None:
        at = self._rng.randrange(len(self.shards))
        span, state = self.shards[at]
        self.shards[at] = span, copy_of(state)

    def _seal(self, state: State) -> int:
        """Returns a number for its group."""
        self._groups += 1
        state.apply(commands.encode_seal(self.stamp, Seal(self._groups, True, (Target(99, b"", b"", (1,)),))))
        return self._groups
