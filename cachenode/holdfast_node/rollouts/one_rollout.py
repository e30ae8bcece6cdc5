"""The `Order` of Rollouts.Start."""

from __future__ import annotations

from copy import deepcopy

from holdfast._shared.documents.groups import Groups
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.rollouts.group_edit import key_of
from holdfast_node.rollouts.records import Jobs, Record, decoded, new_record


class OneRollout:
    def __init__(self, request: pb.RolloutsStartRequest, now_ms: int, home: int) -> None:
        self._request = request
        self._now_ms = now_ms
        self._home = home
        self.is_standing = request.plan.standing
        self.dry_run = request.dry_run

    def earlier(self, jobs: Jobs) -> list[Record]:
        """Raises INVALID if the name belongs to another job."""
        request = self._request
        if request.name not in jobs.names:
            return []
        path = f"{request.namespace}/{request.name}"
        records = decoded(each for each in jobs.rollouts if each.job.name == request.name)
        if not records:
            raise invalid("name", f"job {path} already exists, and is not a rollout: choose another name")
        if request.dry_run or not self._has_made(records[0]):
            advice = f"choose another name, or give up its undo with `holdfast job delete {path}`"
            raise invalid("name", f"job {path} already exists, and is {records[0].state}: {advice}")
        return records

    def _has_made(self, record: Record) -> bool:
        request = self._request
        plan = deepcopy(self._request.plan)
        plan.group = plan.group or record.plan.group
        if record.plan != plan:
            return False
        if record.is_starting and record.is_active:  # the same command again completes an interrupted start
            return True
        has_id = record.job.settings.get("request_id") == request.request_id
        return has_id and bool(request.request_id or record.is_active or record.stands)

    async def records(self, _jobs: Jobs, _groups: Groups, expected: Groups, /) -> list[Record]:
        request = deepcopy(self._request)
        if request.plan.standing and not request.plan.group:
            rule = expected.by_selection.get(key_of(request.plan.selection))
            request.plan.group = rule.name if rule else request.name
        return [new_record(request, self._now_ms, self._home)]
