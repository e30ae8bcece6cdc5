"""PySyncObj's classes, with the parts replaced that Holdfast does itself. engine.py drives them.

Python spells the core's private `__x` as `_SyncObj__x`; a subclass that defines that name replaces it.
Because this reaches into private parts, the file is pinned by hash: import fails with any other syncobj.py,
since every correction was audited against exactly this text (docs/decisions/0002).
"""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any, NoReturn

import pysyncobj.syncobj as pysyncobj_module
from pysyncobj import SyncObj
from pysyncobj.node import Node
from pysyncobj.transport import Transport as CoreTransport

AUDITED_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"


class UnauditedCoreError(ImportError):
    """The installed PySyncObj is not the audited one."""


def check_core(source: Path) -> None:
    """Raises UnauditedCoreError unless `source` is the audited syncobj.py, byte for byte."""
    found = hashlib.sha256(source.read_bytes()).hexdigest()
    if found != AUDITED_SHA256:
        raise UnauditedCoreError(
            f"{source} has sha256 {found}. Holdfast works only with pysyncobj 0.3.17, whose file has sha256"
            f" {AUDITED_SHA256}. Install it: pip install pysyncobj==0.3.17"
        )


check_core(Path(pysyncobj_module.__file__))


class _NoPoller:
    """Replaces the core's poller, which opens an epoll descriptor for each group and polls it."""

    def subscribe(self, *_: object) -> None: ...
    def unsubscribe(self, *_: object) -> None: ...
    def poll(self, *_: object) -> None: ...


# Globals of the PySyncObj module: it has no parameter for either.
pysyncobj_module.createPoller = lambda _: _NoPoller()
pysyncobj_module.createJournal = lambda journal: journal


class Answers(CoreTransport):  # type: ignore[misc]  # PySyncObj is not typed
    """Takes the place of the core's transport and notes to which node it grants a vote."""

    ready = True

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.granted_to: int | None = None

    def clear(self) -> None:
        self.granted_to = None

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        if message["type"] != "response_vote":
            raise AssertionError(f"the core sent an unexpected {message['type']!r}")
        self.granted_to = node.id
        return True

    def tryGetReady(self) -> None: ...  # noqa: N802 - PySyncObj's name
    def addNode(self, node: Node) -> None: ...  # noqa: N802
    def dropNode(self, node: Node) -> None: ...  # noqa: N802
    def destroy(self) -> None: ...


class Core(SyncObj):  # type: ignore[misc]  # PySyncObj is not typed
    """SyncObj, with the parts replaced that Holdfast does itself."""

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        return float("inf")  # D17: election.py starts elections

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Called on becoming leader. The group sends entries in its next turn instead (D2, D23, D24)."""

    def _SyncObj__sendNextNodeIdx(self, *_: object, **__: object) -> None:  # noqa: N802
        """The engine replies to appends itself, with the term and the durable position (D5, D11)."""

    def _SyncObj__parseChangeClusterRequest(self, _: bytes) -> None:  # noqa: N802
        """D9, D10, D20: membership is fixed, and no command is unpickled."""

    def _unused(self, *_: object, **__: object) -> NoReturn:
        raise AssertionError("this part of PySyncObj is not used")

    _onTick = _unused  # noqa: N815
    _applyCommand = _unused  # noqa: N815
    _checkCommandsToApply = _unused  # noqa: N815
    _SyncObj__applyLogEntries = _unused
    _SyncObj__doApplyCommand = _unused
    _SyncObj__loadDumpFile = _unused
    _SyncObj__tryLogCompaction = _unused
    _SyncObj__changeCluster = _unused
    _SyncObj__doChangeCluster = _unused


CONF = {
    "autoTick": False,
    "appendEntriesUseBatch": True,  # otherwise it opens a pipe for each group
    "commandsWaitLeader": False,
    "dynamicMembershipChange": False,
    "fullDumpFile": None,
    "useFork": False,
}
