"""The `Order`s of Groups.Apply and Groups.Delete, which turn a request into one rollout for each group."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from hashlib import blake2s
from typing import Final

from holdfast._shared import system
from holdfast._shared.documents import patches
from holdfast._shared.documents.groups import GROUPS_MAX, GroupRule, Groups
from holdfast._shared.documents.patches import Json
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.arguments import check_name
from holdfast._shared.rollouts import Outcome
from holdfast.errors import HoldfastError, InvalidError, Reason, error
from holdfast.v1 import groups_pb2 as pb
from holdfast.v1.rollouts_pb2 import RolloutPlan, RolloutsStartRequest

from holdfast_node.groups import messages
from holdfast_node.rollouts import plans, sweeps
from holdfast_node.rollouts.group_edit import DELETES, after_passing, is_being_tried, key_of, tried_changes
from holdfast_node.rollouts.pacing import paced
from holdfast_node.rollouts.records import Jobs, Record, decoded, new_record
from holdfast_node.rollouts.standing import RETRY_AFTER_MS

STEM_CHARS_MAX: Final = 50
CONTENT: Final = "request_digest"
"""The setting by which a job tells a retry from another request with the same id."""
_NUMBERED: Final = re.compile(r"(.+)-([0-9]{1,12})")
_NOT_STAGES: Final = ("desired", "selection", "devices", "standing", "group", "priority")


class _Names:
    """Names the rollouts of a group NAME-1, NAME-2 and so on."""

    def __init__(self, jobs: Jobs, groups: Groups) -> None:
        self._last = Counter[str]()
        for name in (*jobs.names, *(change.rollout for rule in groups.rules for change in rule.changes)):
            match = _NUMBERED.fullmatch(name)
            if match:
                self._last[match[1]] = max(self._last[match[1]], int(match[2]))
        self._taken = jobs.names

    def next_for(self, group: str) -> str:
        stem = group.replace(":", "-")[:STEM_CHARS_MAX]
        while True:
            self._last[stem] += 1
            name = f"{stem}-{self._last[stem]}"
            if name not in self._taken:
                return name


class _GroupOrder:
    is_standing = True

    def __init__(
        self, request: pb.GroupsApplyRequest | pb.GroupsDeleteRequest, store: Store, home: int
    ) -> None:
        plans.check_request_id(request.request_id)
        self.dry_run = request.dry_run
        self._store = store
        self._now_ms = store.now_ms
        self._home = home
        self._request_id = request.request_id or system.random_bytes(16).hex()
        self._content = _digest_of(request)
        self._earlier_names: dict[str, str] = {}

    def earlier(self, jobs: Jobs) -> list[Record]:
        own = (each for each in jobs.rollouts if each.job.settings.get("request_id") == self._request_id)
        records = []
        if not self.dry_run:
            records = [each for each in decoded(own) if each.plan.standing]
        other = next((it for it in records if it.job.settings.get(CONTENT) != self._content), None)
        if other:
            why = f"was used for another request, which has started rollout {other.job.name}"
            raise invalid("request_id", f"{why}: give each request a new one")
        self._earlier_names = {each.plan.group: each.job.name for each in records}
        return records

    def _names(self, jobs: Jobs, groups: Groups) -> _Names:
        return _Names(jobs._replace(names=jobs.names | {*self._earlier_names.values()}), groups)

    def _record(self, plan: RolloutPlan, names: _Names) -> Record:
        plan.standing = True
        plans.complete(plan)
        name = self._earlier_names.get(plan.group) or names.next_for(plan.group)
        request = RolloutsStartRequest(
            namespace=self._store.namespace, name=name, plan=plan, request_id=self._request_id
        )
        record = new_record(request, self._now_ms, self._home)
        record.job.settings[CONTENT] = self._content
        return record

    def _deletion(self, rule: GroupRule, stages: RolloutPlan, names: _Names) -> Record:
        plan = RolloutPlan(group=rule.name, selection=messages.selection_of(rule), canary_percent=100)
        # Or the undo of an earlier removal would bring the group back, with that one default.
        texts = rule.values, *(change.patch for change in rule.changes)
        plan.desired = patches.dumps({name: None for text in texts for name in patches.loads(text)})
        if stages.HasField("rate"):
            plan.rate = stages.rate
        record = self._record(plan, names)
        record.job.settings[DELETES] = True
        return record


class Applying(_GroupOrder):
    """The rollouts that make the groups as a request has them.

    Attributes:
        under_way: The rules whose running rollouts already lead there.
    """

    def __init__(self, request: pb.GroupsApplyRequest, store: Store, home: int) -> None:
        super().__init__(request, store, home)
        self._request = request
        self._values: dict[str, Json] = {}
        self.under_way: list[GroupRule] = []

    async def check(self) -> None:
        """Raises INVALID unless the request is valid by itself. Call this first."""
        request = self._request
        selected = dict[tuple[str, str], str]()
        for field, _ in request.stages.ListFields():
            if field.name in _NOT_STAGES:
                raise invalid(f"stages.{field.name}", "must be left out, because each group has its own")
        plans.complete(self._plan(standing=True))
        count = len(request.groups)
        if count > GROUPS_MAX:
            raise invalid("groups", f"has {count} groups, at most {GROUPS_MAX} are allowed")
        async for group in paced(request.groups):
            check_name(group.name, "name", "group name")
            if group.name in self._values:
                raise invalid("name", f"group {group.name} is given twice")
            with _naming(group.name):
                self._values[group.name] = messages.checked_values(group)
            other = selected.setdefault(key_of(group.selection), group.name)
            if other != group.name:
                raise invalid("selection", f"groups {other} and {group.name} have the same one: merge them")

    def _plan(self, **fields: object) -> RolloutPlan:
        plan = deepcopy(self._request.stages)
        plan.MergeFrom(RolloutPlan(**fields))  # type: ignore[arg-type]  # the stub wants a type for each name
        return plan

    async def records(self, jobs: Jobs, groups: Groups, expected: Groups, /) -> list[Record]:
        """The deletions come first, so that a new group can have the selection of one of them."""
        request = self._request
        assert len(self._values) == len(request.groups), "`check` comes first"
        affected = expected.by_name if request.prune else self._values
        _check_is_settled(affected, groups, expected)
        names = self._names(jobs, groups)
        self.under_way = []
        records = []
        if request.prune:
            pruned = (rule for rule in groups.live if rule.name not in self._values)
            records = [self._deletion(rule, request.stages, names) async for rule in paced(pruned)]
        async for group in paced(request.groups):
            patch = self._patch(group, groups.by_name.get(group.name))
            if patch is not None:
                plan = self._plan(
                    desired=patches.dumps(patch), selection=group.selection, group=group.name,
                    priority=group.priority,
                )  # fmt: skip
                with _naming(group.name):
                    records.append(self._record(plan, names))
        return records

    def _patch(self, group: pb.DeviceGroup, rule: GroupRule | None) -> Json | None:
        """Returns the change that a group needs once its running rollouts have passed, or else None."""
        values = self._values[group.name]
        namespace = self._store.namespace
        if rule is None or rule.is_deleted or rule.selection != key_of(group.selection):
            if not values:
                raise invalid("values", f"of group {group.name} are empty: give it a value, or leave it out")
            return values
        tried = tried_changes(rule)
        patch = patches.difference(after_passing(rule, tried).present_values, values)
        differs = bool(patch) or group.priority != rule.present_priority
        if tried and (differs or self._request.stages.canary_percent == 100):
            raise is_being_tried(namespace, rule, tried[0], "a change")
        if differs and not values:
            advice = f"to delete it, run `holdfast group delete {rule.name} -n {namespace}`"
            raise invalid("values", f"of group {rule.name} are empty: {advice}")
        if tried:
            self.under_way.append(rule)
        return patch if differs else None


class Deleting(_GroupOrder):
    """The rollout that deletes one group."""

    def __init__(self, request: pb.GroupsDeleteRequest, store: Store, home: int) -> None:
        super().__init__(request, store, home)
        self._name = request.name
        self._heirs = 0

    async def records(self, jobs: Jobs, groups: Groups, expected: Groups, /) -> list[Record]:
        _check_is_settled([self._name], groups, expected)
        rule = groups.by_name.get(self._name)
        names = self._names(jobs, groups)
        if rule is not None and not rule.is_deleted:
            return [self._deletion(rule, RolloutPlan(), names)]
        if (rule is None or rule.is_untried) and not self._heirs:
            self._heirs = await sweeps.count_heirs(self._store, self._name)
        if not self._heirs:
            raise unknown_group(self._store.namespace, self._name)
        record = self._deletion(GroupRule(self._name), RolloutPlan(), names)
        record.set_devices(Counter({Outcome.WAITING.value: self._heirs}), Counter())
        return [record]


def _digest_of(request: pb.GroupsApplyRequest | pb.GroupsDeleteRequest) -> str:
    content = request.DESCRIPTOR.name.encode() + request.SerializeToString(deterministic=True)
    return blake2s(content, digest_size=8).hexdigest()


def _check_is_settled(names: Iterable[str], groups: Groups, expected: Groups) -> None:
    """Raises BUSY if a start that may yet fail would change one of these groups."""
    for name in names:
        rule = expected.by_name.get(name)
        if rule is not groups.by_name.get(name) and rule is not None:
            message = f"another call is changing group {name}, or was interrupted: try again within a minute"
            raise error(Reason.BUSY, message, retry_after_ms=RETRY_AFTER_MS)


def unknown_group(namespace: str, name: str) -> HoldfastError:
    advice = f"`holdfast group list -n {namespace}` lists them"
    return invalid("name", f"namespace {namespace} has no group {name!r}: {advice}")


@contextmanager
def _naming(group: str) -> Iterator[None]:
    try:
        yield
    except InvalidError as exc:
        raise error(Reason.INVALID, f"{exc.message} (in group {group})", field=exc.field) from None
