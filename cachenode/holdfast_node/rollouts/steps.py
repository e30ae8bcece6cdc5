"""Applies a rollout's step to one document, at the writer of that document."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from holdfast._shared.documents import marks
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.writing import Attempt, Draft, Effect, Write
from holdfast._shared.rollouts import Action
from holdfast.errors import InvalidError
from holdfast.v1 import cache_pb2 as cache

from holdfast_node.rollouts.fleet import Fleet


class Allowed(NamedTuple):
    """A step that its rollout has allowed at some moment after `checked_ms`."""

    fleet: Fleet
    action: Action
    checked_ms: int


Allow = Callable[[cache.DeviceStep, Inputs, str, int], Awaitable[Allowed]]
"""Reads the rollout at a time after the given one, for use with the given schema.

Raises CONDITION_FAILED unless it allows the step.
"""


class DeviceStep(Write):
    """The step of one device. It never creates a document, and has no effect after a later step."""

    needs_primary = False
    _first_revision: int | None = None

    def __init__(self, request: cache.DeviceStep, allow: Allow) -> None:
        self.request, self._allow = request, allow

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        request, inputs, revision = self.request, attempt.inputs, document.key_revision
        self._first_revision = self._first_revision or revision
        if not revision:
            return Effect.NONE
        rules = inputs.schema()
        allow = partial(self._allow, request, inputs, rules, attempt.now_ms)
        fleet, action, checked_ms = inputs.fetched((request.name, request.id, request.step, rules), allow)
        mark = marks.find(document, fleet.change.id)
        if mark is not None and mark.step >= request.step:
            return Effect.NONE
        if revision != self._first_revision or document.record.created_ms >= checked_ms:
            # A document that was replaced has lost the mark of a later step.
            inputs.fetched((self, revision), allow)
        try:
            return Effect.STORE if fleet.act(document, mark, request.step, action) else Effect.NONE
        except InvalidError:  # its verdict has the reason
            return Effect.NONE

    def response(self, draft: Draft) -> cache.KeyValue:
        return cache.KeyValue(value=draft.stored(), revision=draft.document.key_revision)
