"""Records a log for each old rule of `apply`: `python -m tests.release.old_rules.record`.

A release whose highest level lacks the rule encodes the log and computes its outcome. Each function below
writes one file in logs/, and existing files are never overwritten. Its docstring states the old rule.
tests/release/test_old_rules.py replays the files.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import holdfast_node
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache import policy

from tests.release.old_rules.replay import outcome_of
from tests.release.old_rules.writing import Log

LOGS = Path(__file__).with_name("logs")
LEVELS = {"0.1.0": 0, "0.3.0": 4, "0.4.0": 5, "0.5.0": 6, "0.6.0": 7, "0.7.0": 8}
RESERVED_SESSION = b"\0idemkey12345678"
"""An ID that a client was free to choose, until its prefix was reserved for idempotency keys."""
SCENARIOS = []


def recorded_by(release):
    def register(scenario):
        SCENARIOS.append((release, scenario))
        return scenario

    return register


def put(key, value=b"1", **options):
    return pb.Operation(key=key, put=pb.Put(value=value, **options))


def delete(key, **options):
    return pb.Operation(key=key, delete=pb.Delete(**options))


def increment(key, **options):
    return pb.Operation(key=key, increment=pb.Increment(by=1, **options))


def touch(key):
    return pb.Operation(key=key, touch=pb.Touch())


@recorded_by("0.1.0")
def paged_delete(log):
    """A paged delete in a hashed namespace continues at the next key, even if that is not selected."""
    units = Units(1, b"/", hashed=True)
    selected = [put(b"k/%d" % number, b"") for number in range(1000)]
    log.write("put k/0 to k/999", *selected, units=units)
    log.write("put a, b, y and z", put(b"a"), put(b"b"), put(b"y"), put(b"z"), units=units)
    keys = pb.KeyRange(prefix=b"k", places=pb.Places())
    log.write("delete the prefix k", delete(b"", range=keys, paged=True), units=units)


@recorded_by("0.3.0")
def reserved_session(log):
    """A session with the prefix of idempotency keys is an ordinary one, and may have a distant not_after."""
    operation = put(b"a")
    operation.not_after_ms = log.stamp_ms + 300_000
    log.write("put a, valid for 5 minutes", operation, session=RESERVED_SESSION)


@recorded_by("0.3.0")
def clock_jump(log):
    """A jump of the clock prolongs no record of a session."""
    first, second = put(b"a"), put(b"b")
    log.write("put a", first, session=RESERVED_SESSION)
    log.stamp_ms += 60_000
    second.sequence = first.sequence
    log.write("a minute later, put b with the same sequence", second, session=RESERVED_SESSION)


@recorded_by("0.3.0")
def put_many_check(log):
    """The check of a put in a PutMany omits its TTL, so a retry with another TTL is recognised."""
    not_after_ms = log.stamp_ms + 5000
    many = pb.PutMany(keys=[b"a"], values=[b"1"], sequences=[1], not_after_ms=[not_after_ms], ttl_ms=[9000])
    log.write("put a in a PutMany", pb.Operation(put_many=many), has_columns=True)
    retry = put(b"a", ttl_ms=8000)
    retry.sequence = 1
    log.write("retry it alone, with another TTL", retry)


@recorded_by("0.3.0")
def merged_deadlines(log):
    """A merge prolongs the TTLs of the source that was sealed first."""
    log.start_group(2)
    log.write("put z for 10 s", put(b"z", ttl_ms=10_000))
    log.merge(1, 2, 3, pause_ms=2000)
    log.stamp_ms += 9000
    log.write("11 s after that put, put z if it is present", put(b"z", b"2", if_present=True))


@recorded_by("0.3.0")
def trimmed_history(log):
    """The histories of a merge's sources are trimmed one after the other."""
    for group, key in ((1, b"a"), (2, b"z")):
        if group != log.group:
            log.start_group(group)
        log.set_policy("bound the history, as for a lack of memory", history_bytes=2**20)
        log.write(f"put {key.decode()}", put(key, b"v" * 4000))
        log.write("touch it 100 times", *(touch(key) for _ in range(100)))
    log.merge(1, 2, 3)
    log.write("put b", put(b"b"))


@recorded_by("0.3.0")
def rejoined_history(log):
    """A merge of the parts of a split forgets the group that was split."""
    log.write("put a and z", put(b"a"), put(b"z"))
    log.split(2, 3)
    log.merge(2, 3, 4)


@recorded_by("0.3.0")
def promotion(log):
    """A mirror does not remember the revision at which it was promoted."""
    following = policy.Mirror(policy.Role.FOLLOWING, "primary:7400", incarnation=7, consumer_id=1)
    log.set_policy("follow a primary", mirror=following)
    promoting = following._replace(role=policy.Role.PROMOTING)
    log.set_policy("begin the promotion", mirror=promoting)
    renumber = pb.MirrorStep(action=pb.MirrorStep.ACTION_RENUMBER, mirror=promoting.message(), revision=100)
    log.write("renumber to 100", pb.Operation(mirror_step=renumber), session=b"")
    describe = pb.MirrorStep(mirror=promoting.message())
    log.write("describe the mirror", pb.Operation(mirror_step=describe), session=b"")


@recorded_by("0.3.0")
def write_after_removal(log):
    """A queued write has no mark for the removal that it replaces."""
    log.add_idle_consumer()
    log.write("remove a", delete(b"a", removes=True))
    log.write("put a", put(b"a"))


@recorded_by("0.3.0")
def removal_after_write(log):
    """A queued removal has no mark for the write that it hides."""
    log.add_idle_consumer()
    log.write("put a", put(b"a"))
    log.write("remove a", delete(b"a", removes=True))


@recorded_by("0.3.0")
def merged_queues(log):
    """A merged queue begins at the lowest revision at which it began in a source."""
    consumer = policy.Consumer(1, "database", stores=True)
    log.set_policy("add a consumer that stores", consumers=(consumer,))
    log.start_group(2)
    log.write("put z with a TTL", put(b"z", ttl_ms=60_000))
    log.set_policy("add the same consumer", consumers=(consumer,))
    log.merge(1, 2, 3)
    log.awaited["z"] = 1


@recorded_by("0.3.0")
def dropped_queue(log):
    """The changes of a dropped queue are not remembered as lost."""
    log.add_idle_consumer()
    log.write("put a", put(b"a"))
    log.set_policy("drop the consumer")
    log.write("cache an older value of a", put(b"a", b"0", cached=True))
    log.add_consumer(2)
    log.awaited["a"] = 1


@recorded_by("0.3.0")
def touched_key(log):
    """A key that loses its TTL after a consumer was added is not remembered as lost."""
    log.write("put a with a TTL", put(b"a", ttl_ms=60_000))
    log.add_consumer()
    log.write("remove the TTL of a", touch(b"a"))
    log.awaited["a"] = 1


@recorded_by("0.3.0")
def unchecked_increment(log):
    """The increment of an absent key is queued together with the earlier writes of its entry."""
    log.add_idle_consumer()
    log.write("put a and increment n", put(b"a"), increment(b"n"))


@recorded_by("0.3.0")
def restarted_counter(log):
    """The increment of an absent key starts anew, although the key's last value is still queued."""
    log.add_idle_consumer()
    log.write("put n = 41", put(b"n", b"41"))
    log.write("delete n from the cache", delete(b"n"))
    step = pb.TxnOperation(key=b"n", increment=pb.Increment(by=1))
    log.write("increment n in a transaction", pb.Operation(txn=pb.Txn(then=[step])))


@recorded_by("0.3.0")
def repair_in_full_queue(log):
    """A full queue refuses even the repair of a refused change."""
    log.add_idle_consumer(bytes_max=256)
    log.write("put a, which fills the queue", put(b"a", b"v" * 256))
    log.refuse(b"a", revision=1)
    log.write("put a shorter value", put(b"a"))


@recorded_by("0.4.0")
def refused_number(log):
    """The increment of a refused number has no mark."""
    log.add_idle_consumer()
    log.write("put n = 41", put(b"n", b"41"))
    log.refuse(b"n", revision=1)
    log.write("increment n", increment(b"n"))


@recorded_by("0.5.0")
def unchecked_insert(log):
    """A put that needs an absent key is queued together with the earlier writes of its entry."""
    log.add_idle_consumer()
    log.write("put a, and put b if it is absent", put(b"a"), put(b"b", if_absent=True))


@recorded_by("0.5.0")
def uncached_condition(log):
    """A condition takes a key that is not cached for a row that does not exist."""
    log.add_idle_consumer()
    step = pb.TxnOperation(key=b"b", put=pb.Put(value=b"1"))
    txn = pb.Txn(compares=[pb.Compare(key=b"a", exists=False)], then=[step])
    log.write("put b if a is absent", pb.Operation(txn=txn))


@recorded_by("0.5.0")
def bounded_counter(log):
    """The mark of a bounded increment assumes nothing about the row's number."""
    log.add_idle_consumer()
    log.write("increment n up to 10", increment(b"n", maximum=10))


@recorded_by("0.5.0")
def written_fields(log):
    """The queued write of a device has no mark for the revision from which its fields have changed."""
    log.add_idle_consumer()
    log.write("put a value with the prefix of a device's document", put(b"lamp", b"\xffD\x01"))


@recorded_by("0.6.0")
def uncached_device(log):
    """Deleting a device that is not cached takes no revision."""
    log.write("delete the device lamp", delete(b"lamp", removes=True, leaves_tombstone=True))
    log.write("put a", put(b"a"))
    log.write("put a if its revision is 1", put(b"a", b"2", if_revision=1))


@recorded_by("0.7.0")
def replaced_document(log):
    """A plain value replaces a device's document."""
    from holdfast.v1.device_record_pb2 import DeviceRecord

    log.set_policy("stop evicting", eviction=policy.Eviction.NOEVICT)
    log.write("put a document", put(b"lamp", b"\xffD\x01" + DeviceRecord(created_ms=1).SerializeToString()))
    log.write("put a plain value over it", put(b"lamp"))


@recorded_by("0.7.0")
def forgotten_version(log):
    """A version that a tombstone has held for its time leaves no trace."""
    log.with_digest = True
    log.write("delete the device lamp at version 5", delete(b"lamp", leaves_tombstone=True, kept_version=5))
    log.stamp_ms += 3 * 86_400_000
    log.write("delete it again three days later", delete(b"lamp", leaves_tombstone=True))


def record(release):
    """Writes the missing logs of the release whose packages this process has imported."""
    assert ".cache/releases" in holdfast_node.__file__, "the outcome must not come from today's code"
    for scenario in (scenario for each, scenario in SCENARIOS if each == release):
        path = LOGS / f"{scenario.__name__}.json"
        if path.exists():
            continue
        log = Log(LEVELS[release])
        scenario(log)
        content = {"rule": scenario.__doc__, "release": release, "level": log.level}
        content |= {"steps": log.steps, "awaited": log.awaited, "with_digest": log.with_digest}
        content["outcome"] = outcome_of(content)
        path.write_text(json.dumps(content, indent=1) + "\n")


def record_all():
    from holdfast_chaos.cluster import releases  # old releases lack this module

    for release in LEVELS:
        command = (sys.executable, "-m", __spec__.name, release)
        subprocess.run(command, env=os.environ | releases.environment(release), check=True)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        record(sys.argv[1])
    else:
        record_all()
