"""The API for groups of devices, `client.groups`, and its types. See docs/guide/groups.md."""

from holdfast.groups._client import BlockingGroups, Groups
from holdfast.groups._results import Candidate, Difference, Group

__all__ = ["BlockingGroups", "Candidate", "Difference", "Group", "Groups"]
