"""Writes a log with the encoders of the release that is being recorded."""

from itertools import count

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache import policy
from holdfast_node.cache.seal import OtherSource, Seal, Target

try:
    from holdfast_node.cache.encoding import commands
except ImportError:  # 0.1.0
    from holdfast_node.cache import commands

START_MS = 1_800_000_000_000
SESSION = b"a client session"
REPLICAS = (1, 2, 3)


class Log:
    """The steps of one or more groups, in the form that replay.py describes."""

    def __init__(self, level):
        self.level = level
        self.steps = []
        self.awaited = {}
        self.with_digest = False
        self.stamp_ms = START_MS
        self.group = 1
        self._sequences = count(1)
        self._epochs = count(1)
        self._plans = count(1)
        self.start_group(1)

    def start_group(self, group):
        """Continues with an empty group, whose leader first raises its level."""
        self.group = group
        if self.level:
            self._add(f"raise the level to {self.level}", commands.encode_level(self.stamp_ms, self.level))

    def _add(self, note, entry):
        self.steps.append({"note": note, "group": self.group, "entry": entry.hex()})

    def write(self, note, *operations, session=SESSION, **options):
        """Adds a batch. Its operations get a sequence number and a not_after, unless they have their own."""
        for operation in operations:
            operation.sequence = operation.sequence or next(self._sequences)
            if operation.WhichOneof("kind") != "put_many":
                operation.not_after_ms = operation.not_after_ms or self.stamp_ms + 5000
        run = commands.Run(session, 0, [operation.SerializeToString() for operation in operations])
        self._add(note, commands.encode_batch(self.stamp_ms, [run], **options))

    def set_policy(self, note, **settings):
        new = policy.Policy(epoch=next(self._epochs), **settings)
        self._add(note, commands.encode_policy(self.stamp_ms, new))

    def add_consumer(self, number=1, **settings):
        """Makes a consumer that stores the only one."""
        consumer = policy.Consumer(number, "database", stores=True, **settings)
        self.set_policy(f"add consumer {number}, which stores", consumers=(consumer,))

    def add_idle_consumer(self, **settings):
        """Adds a consumer that stores and has finished its copy, so that its pages come from the queue."""
        self.add_consumer(**settings)
        self.write("confirm the empty copy", pb.Operation(confirm=pb.Confirm(consumer=1)))

    def refuse(self, key, revision):
        confirm = pb.Confirm(consumer=1, revision=revision)
        confirm.refusals.add(key=key, reason="violates a constraint")
        self.write(f"the consumer refuses {key.decode()}", pb.Operation(confirm=confirm))

    def split(self, left, right):
        """Splits the current group at the key m."""
        targets = (Target(left, b"", b"m", REPLICAS), Target(right, b"m", b"", REPLICAS))
        self._seal(Seal(next(self._plans), True, targets))
        for group, bounds in ((left, ["", "m"]), (right, ["m", ""])):
            self.steps.append({"note": "split", "group": group, "cut": self.group, "range": bounds})

    def merge(self, left, right, target, pause_ms=0):
        """Merges two groups that meet at the key m. The seal of `left` comes `pause_ms` later and decides."""
        plan, targets = next(self._plans), (Target(target, b"", b"", REPLICAS),)
        self.group = right
        self._seal(Seal(plan, False, targets))
        index = sum(step["group"] == right and "entry" in step for step in self.steps)
        self.stamp_ms += pause_ms
        self.group = left
        self._seal(Seal(plan, True, targets, (OtherSource(right, index, 1),)))
        ranges = [["", "m"], ["m", ""]]
        self.steps.append({"note": "merge", "group": target, "join": [left, right], "ranges": ranges})
        self.group = target

    def _seal(self, seal):
        self._add(f"seal group {self.group}", commands.encode_seal(self.stamp_ms, seal))
