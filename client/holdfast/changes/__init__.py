"""The change queue API, `client.changes`, and its result types. See docs/guide/changes.md."""

from holdfast.changes._client import BlockingChangeQueues, ChangeQueues
from holdfast.changes._results import Backlog, Change, ChangePage, Consumer, Refusals, Round

__all__ = [
    "Backlog",
    "BlockingChangeQueues",
    "Change",
    "ChangePage",
    "ChangeQueues",
    "Consumer",
    "Refusals",
    "Round",
]
