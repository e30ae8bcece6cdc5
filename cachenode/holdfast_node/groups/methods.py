"""The methods of holdfast.v1.Groups. The caller checks permissions and the namespace's settings."""

from __future__ import annotations

from holdfast._shared.documents.groups import GroupRule, GroupStore, State
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.arguments import check_name
from holdfast.v1 import groups_pb2 as pb

from holdfast_node.groups.messages import group_of
from holdfast_node.groups.orders import Applying, Deleting, unknown_group
from holdfast_node.rollouts.group_edit import after_passing, tried_changes
from holdfast_node.rollouts.pacing import paced
from holdfast_node.rollouts.records import Record, Records
from holdfast_node.rollouts.standing import Standing
from holdfast_node.rollouts.starting import Host, Started, Starter, planned

Differences = list[pb.DeviceGroupDifference]


class GroupMethods:
    """Implements the Groups methods for one call. Methods raise HoldfastError."""

    def __init__(self, store: Store, records: Records, groups: GroupStore, host: Host) -> None:
        self._store = store
        self._records = records
        self._groups = groups
        self._host = host
        self._standing = Standing(store.namespace, records, groups)
        self._starter = Starter(store, records, self._standing, host)

    async def list(self, _request: pb.GroupsListRequest) -> pb.GroupsListResponse:
        rules = (await self._groups.read()).rules
        return pb.GroupsListResponse(groups=filter(None, [group_of(rule) async for rule in paced(rules)]))

    async def get(self, request: pb.GroupsGetRequest) -> pb.GroupsGetResponse:
        _check_group_name(request.name)
        group = group_of((await self._groups.read()).by_name.get(request.name))
        if group is None:
            raise unknown_group(self._store.namespace, request.name)
        return pb.GroupsGetResponse(group=group)

    async def apply(self, request: pb.GroupsApplyRequest) -> pb.GroupsApplyResponse:
        order = Applying(request, self._store, self._host.home())
        await order.check()
        if not (request.groups or request.prune):  # that is how the SDK asks whether groups work yet
            await self._standing.groups()
            return pb.GroupsApplyResponse()
        started = await self._starter.start(order)
        differences = await _differences(started, dry_run=request.dry_run)
        differences += [await self._under_way(rule) for rule in order.under_way]
        differing = {each.name for each in differences}
        return pb.GroupsApplyResponse(
            differences=sorted(differences, key=lambda each: each.name),
            unchanged=sum(each.name not in differing for each in request.groups),
        )

    async def _under_way(self, rule: GroupRule) -> pb.DeviceGroupDifference:
        tried = tried_changes(rule)
        record = await self._records.get(tried[-1].rollout)
        return pb.DeviceGroupDifference(
            name=rule.name, before=group_of(rule), after=group_of(after_passing(rule, tried)),
            rollout=record.message(),
        )  # fmt: skip

    async def delete(self, request: pb.GroupsDeleteRequest) -> pb.GroupsDeleteResponse:
        _check_group_name(request.name)
        started = await self._starter.start(Deleting(request, self._store, self._host.home()))
        differences = await _differences(started, dry_run=request.dry_run)
        return pb.GroupsDeleteResponse(difference=differences[0])


def _check_group_name(name: str) -> None:
    """A device knows a default of 0.7.0 whose job is gone as one of the group old:NAME."""
    check_name(name.removeprefix("old:"), "name", "group name")


async def _differences(started: Started, *, dry_run: bool) -> Differences:
    return [_difference(started, record, dry_run=dry_run) async for record in paced(started.records)]


def _difference(started: Started, record: Record, *, dry_run: bool) -> pb.DeviceGroupDifference:
    name = record.plan.group
    rule = started.after.by_name.get(name)
    if started.before is not None:
        before = started.before.by_name.get(name)
    else:
        before = rule and rule.with_state(record.change_id, State.UNDONE)
    after = rule and rule.with_state(record.change_id, State.STANDING)
    rollout = planned(record) if dry_run else record.message()
    return pb.DeviceGroupDifference(
        name=name, before=group_of(before), after=group_of(after), rollout=rollout
    )
