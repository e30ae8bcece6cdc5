"""Creates the initial state of a new shard from sealed states, a backup or a surviving replica.

The target of a plan gets a part of one sealed state, or several sealed states joined together. It continues
where its source stopped, with the same revision, stamp, feature level, policy and session records. With
several sources, it gets the highest revision, stamp and level. If one source's clock was ahead, the deadlines
of the others move by the difference, so that their keys and session records keep their remaining time. Slices
of the namespace's limits are divided in proportion to the keys, or added up, so the sum of all slices never
grows here.

Pages and the dicts of session records are shared with the source. The cost of a handover therefore depends on
the number of pages, sessions and events, not on the number of keys.

The keys from a backup or a surviving replica all get one new revision, above any that a
client has seen, and the history starts after it. An old compare-and-set therefore fails, and an old watch
point is COMPACTED.

Invariant: the source does not change, so a target that is made from it later is identical. state.py checks
that the source is sealed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import reduce
from operator import attrgetter

from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE

from holdfast_node.cache import group_rules
from holdfast_node.cache.content import Content
from holdfast_node.cache.encoding.commands import RestoredKeys
from holdfast_node.cache.keyspace.history import History
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES
from holdfast_node.cache.mirror.mirror_state import MirrorState
from holdfast_node.cache.op import INT64_MAX
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.queues.lost import LostWrites
from holdfast_node.cache.sessions import Sessions
from holdfast_node.feature_levels import REAL_TIME_LEVEL

STEP_PAGES = 32


def cut(space: Content, start: bytes, end: bytes, source: int) -> Content:
    """Returns the keys in [start, end) of the group `source`, with their history."""
    part = Content(space.policy)
    part.revision, part.stamp_ms, part.level = space.revision, space.stamp_ms, space.level
    # If the CLOCK hand is outside the range, eviction starts with the first key.
    part.hand = space.hand if start <= space.hand and (not end or space.hand < end) else b""
    part.pages = space.pages.cut(start, end)
    part.tombstones = space.tombstones.cut(start, end)
    part.forgotten_version, part.groups = space.forgotten_version, space.groups
    part.history = space.history.cut(start, end, source, space.level)
    part.mirrored = space.mirrored.cut(KeyRange(start, end))
    part.queues = {number: queue.cut(KeyRange(start, end)) for number, queue in space.queues.items()}
    part.lost = space.lost.cut(KeyRange(start, end))
    shares = zip(space.policy.slice, part.used(), space.used(), strict=True)
    sizes = [granted * own // max(1, used) for granted, own, used in shares]
    part.policy = space.policy.with_slice(sizes, space.policy.budget_bytes)
    return part


def joined(
    spaces: Sequence[Content],
    tables: Sequence[Sessions],
    aheads_ms: Sequence[int],
    groups: Sequence[int],
    policy: Policy,
    spans: Sequence[KeyRange] = (),
) -> tuple[Content, Sessions]:
    """Joins the content and the sessions of neighbouring shards.

    The sources must be in key order, or this raises ValueError. For each source, `aheads_ms` has the
    `ahead_ms` of its seal, `groups` its group, and `spans` its range. Without `spans`, whatever holds for one
    range is assumed to hold for all.
    """
    sizes = map(sum, zip(*(space.granted() for space in spaces), strict=True))
    whole = Content(policy.with_slice(sizes, sum(space.policy.budget_bytes for space in spaces)))
    whole.revision = max(space.revision for space in spaces)
    shifts = _shifts_ms(spaces, aheads_ms)
    whole.stamp_ms = max(space.stamp_ms + shift_ms for space, shift_ms in zip(spaces, shifts, strict=True))
    whole.level = max(space.level for space in spaces)
    newest = max((space.policy for space in spaces), key=attrgetter("epoch"))
    if newest.epoch:  # a source may have been sealed before it learned of a consumer, or of `noevict`
        names = "eviction", "epoch", "consumers", "mirror", "device_rules"
        settings = {name: getattr(newest, name) for name in names}
        whole.set_policy(whole.policy._replace(**settings))
    # Each document is right for the groups of its source, so none is ahead of the newest.
    whole.groups = group_rules.newest([space.groups for space in spaces])
    whole.hand = spaces[0].hand
    whole.forgotten_version = max(space.forgotten_version for space in spaces)
    for space, shift_ms in zip(spaces, shifts, strict=True):
        whole.pages = whole.pages.joined(space.pages.shifted(shift_ms) if shift_ms else space.pages)
        whole.tombstones = whole.tombstones.joined(space.tombstones)
        for number, queue in whole.queues.items():
            if (following := space.queues.get(number)) is not None:
                queue.extend(following, shift_ms)
                if following.consumer.copy_number < queue.consumer.copy_number:  # as in `set_policy`
                    queue.copy_revision = whole.revision = whole.revision + 1
            else:  # No earlier page of changes covered this source's keys.
                queue.copy_revision = whole.revision
    sources = list(zip(spans or [EVERYWHERE] * len(spaces), spaces, strict=True))
    for number, queue in whole.queues.items():
        queue.begin_at([(span, it.queues.get(number), it.revision) for span, it in sources], whole.level)
    whole.lost = reduce(LostWrites.joined, (space.lost for space in spaces))
    for space in spaces:  # A source may have been sealed before it learned of a dropped consumer.
        whole.record_dropped(space.queues)
    whole.history = History.joined(
        [(space.history, group, space.revision) for space, group in zip(spaces, groups, strict=True)],
        whole.revision,
        whole.level,
    )
    _join_mirrors(whole, spaces)
    tables = [table.shared_copy() if table.idempotent else table for table in tables]
    for table, space, shift_ms in zip(tables, spaces, shifts, strict=True):
        table.skip_if_jump(whole.stamp_ms - space.stamp_ms - shift_ms)
    return whole, Sessions.joined(list(zip(tables, shifts, strict=True)))


def _shifts_ms(spaces: Sequence[Content], aheads_ms: Sequence[int]) -> list[int]:
    """Returns how far the deadlines of each source must move.

    Below feature level 5 only the stamps are known, and the time between two seals counts as a difference of
    the clocks. Keys of the source that was sealed first then live that much longer.
    """
    if all(space.level >= REAL_TIME_LEVEL for space in spaces):
        return [max(aheads_ms) - ahead_ms for ahead_ms in aheads_ms]
    latest_ms = max(space.stamp_ms for space in spaces)
    return [latest_ms - space.stamp_ms for space in spaces]


def _join_mirrors(whole: Content, spaces: Sequence[Content]) -> None:
    """Joins the mirror states of the sources, after bringing each up to date.

    A source may have been sealed before it learned of the namespace's current mirror role.
    """
    mirror = whole.policy.mirror
    states = [space.mirrored.under(mirror, space.policy.mirror, whole.stamp_ms) for space in spaces]
    whole.mirrored = MirrorState.joined(states)
    if any(mirror.ends_watches(space.policy.mirror) for space in spaces):
        whole.restart_history()


def restore(space: Content, keys: RestoredKeys) -> None:
    """Stores keys from a backup with the TTL that they had left, and skips the expired keys."""
    if keys.revision > space.revision:
        space.history = History()
        space.revision = space.history.oldest_revision = keys.revision
    for place, record in zip(keys.places, keys.records, strict=True):
        _, _, deadline_ms = HEADER.unpack_from(record)
        if deadline_ms:
            if deadline_ms <= keys.stamp_ms:
                continue
            deadline_ms = min(space.stamp_ms + deadline_ms - keys.stamp_ms, INT64_MAX)
        space.restore(place, HEADER.pack(record[0] & 3, keys.revision, deadline_ms) + record[HEADER_BYTES:])
    for queue in space.queues.values():
        queue.copy_again(space.revision)
        queue.first_revision = space.revision
    # The slice grows with the keys. Otherwise they would be evicted although their namespace has capacity.
    sizes = map(max, space.policy.slice, space.used(), strict=False)
    space.policy = space.policy.with_slice(sizes, max(space.policy.budget_bytes, space.pages.byte_count))


def copy_steps(old: Content, new: Content, start: bytes, end: bytes, revision: int) -> Iterator[None]:
    """Fills an empty keyspace with the keys of [start, end). `old` must not change meanwhile.

    The clock continues, so keys expire when they would have.
    """
    new.stamp_ms, new.level = old.stamp_ms, old.level
    new.forgotten_version, new.groups = old.forgotten_version, old.groups
    new.revision = new.history.oldest_revision = revision
    new.mirrored = replace(old.mirrored.cut(KeyRange(start, end)), promoted_revision=0)
    new.lost = old.lost.cut(KeyRange(start, end))
    for number, queue in old.queues.items():  # a write may be all that is left of an evicted key
        new.queues[number] = queue.cut(KeyRange(start, end))
        new.queues[number].copy_again(revision)
        new.queues[number].first_revision = revision
        new.queues[number].forgotten_revision = queue.forgotten_revision and revision
    starts, pages = old.pages.cut(start, end).image()
    for at in range(0, len(pages), STEP_PAGES):
        some = slice(at, at + STEP_PAGES)
        new.pages.extend(starts[some], [page.renumbered(revision) for page in pages[some]])
        yield
