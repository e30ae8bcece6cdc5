"""Carries out a rollout's step: sends it to the writer of each of its documents, and applies it there."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple

from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.store import Found, Store
from holdfast._shared.documents.writing import Attempt, Draft, Effect, Write
from holdfast._shared.rollouts import BATCH_MAX, Action, mark_id
from holdfast.errors import HoldfastError, InvalidError, Reason, error
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.gather_all import gather_all
from holdfast_node.rollouts.acting import act
from holdfast_node.rollouts.change import scaled
from holdfast_node.rollouts.excuses import Excuse
from holdfast_node.rollouts.fleet import Fleet

WRITES_AT_ONCE: Final = BATCH_MAX
"""The number of documents in a batch of writes. Other work runs between two batches."""
_GONE: Final = cache.DeviceStepResult(given=True)
"""The result without a document, which an earlier attempt may have written before it was deleted."""


class Allowed(NamedTuple):
    """A step that its rollout has allowed at some moment after `checked_ms`."""

    fleet: Fleet
    action: Action
    checked_ms: int

    @property
    def takes_back(self) -> bool:
        if self.action is Action.REWRITE:
            return self.fleet.state in ("aborting", "aborted", "undoing", "undone")
        return self.action in (Action.UNDO, Action.WITHDRAW)


Allow = Callable[[cache.DeviceStep, Inputs, str, int], Awaitable[Allowed]]
"""Reads the rollout at a time after the given one, for use with the given schema.

Raises CONDITION_FAILED unless it allows the step.
"""


class DeviceStep(Write):
    """The step of one device. It never creates a document, and has no effect after a later step."""

    needs_primary = False
    sets_values = is_step = True
    _first_revision: int | None = None

    def __init__(self, request: cache.DeviceStep, allow: Allow) -> None:
        self.request = request
        self._allow = allow

    def prepare(self, found: Found, attempt: Attempt) -> None:
        self._first_revision = self._first_revision or found.revision  # before the rollout is read
        if not found.revision:
            return
        request = self.request
        inputs = attempt.inputs
        rules = attempt.inputs.schema()
        if inputs.groups.revision < request.groups_revision:
            raise error(
                Reason.LAGGING, f"a shard does not have the change of rollout {request.name} yet: try again"
            )
        self._read_rollout = partial(self._allow, request, inputs, rules, attempt.now_ms)
        self._allowed = inputs.fetched((request.name, request.id, request.step, rules), self._read_rollout)
        self.takes_back = self._allowed.takes_back

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        if not document.key_revision:
            self._result = _GONE
            return Effect.NONE
        fleet = self._allowed.fleet
        has_changed = self._act(document, attempt.inputs)
        judgment = fleet.judgment(document)
        mark = fleet.mark_in(document)
        self._result = cache.DeviceStepResult(outcome=judgment.outcome if judgment else "")
        if mark is not None and mark.step == self.request.step:
            self._result.given = not mark.withdrawn
            self._result.freed = not mark.HasField("given_ms")
        if has_changed:
            return Effect.STORE
        return Effect.NONE

    def _act(self, document: Document, inputs: Inputs) -> bool:
        request = self.request
        revision = document.key_revision
        fleet, action, checked_ms = self._allowed
        mark = fleet.mark_in(document)
        if mark is not None and mark.step >= request.step:
            return False
        if revision != self._first_revision or document.record.created_ms >= checked_ms:
            # A document that was replaced has lost the mark of a later step.
            inputs.fetched((self, revision), self._read_rollout)
        try:
            return act(fleet, document, request.step, action)
        except InvalidError:  # its verdict has the reason
            return False

    def response(self, _draft: Draft) -> cache.DeviceStepResult:
        return self._result


def write_of(request: cache.DeviceStep, allow: Allow) -> Write:
    if request.excuses:
        return Excuse(request, mark_id(request.id))
    return DeviceStep(request, allow)


async def run_step(
    store: Store, request: pb.RolloutsStepRequest, devices: list[str], plan: pb.RolloutPlan, groups: Groups
) -> pb.RolloutsStepResponse:
    """Has each device's writer apply a step, and counts their outcomes.

    Repeating the step changes nothing, and returns the same `given`. A writer must have the rollout's rule as
    `groups` have it, or a later one.
    """
    results = []
    rule = groups.by_change.get(mark_id(request.id))
    groups_revision = rule.revision if rule else 0
    size = scaled(WRITES_AT_ONCE, plan)
    for first in range(0, len(devices), size):
        batch = devices[first : first + size]
        results += await gather_all(_write(store, device, request, groups_revision) for device in batch)
    counts = Counter(each.outcome for each in results if each.outcome)
    given = sum(each.given for each in results)
    freed = sum(each.freed for each in results)
    return pb.RolloutsStepResponse(given=given, freed=freed, counts=counts)


async def _write(
    store: Store, device: str, request: pb.RolloutsStepRequest, groups_revision: int
) -> cache.DeviceStepResult:
    step = cache.DeviceStep(
        device=device, name=request.name, id=request.id, step=request.step, groups_revision=groups_revision
    )
    try:
        result: cache.DeviceStepResult = await store.write(step)
    except HoldfastError as refusal:
        if refusal.reason is not Reason.WRONG_TYPE:
            raise
        return _GONE
    return result
