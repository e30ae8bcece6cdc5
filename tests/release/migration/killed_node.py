"""A node that kills itself with SIGKILL at a step of the migration, once.

The variable `KILL_AT` names one of `STEPS`. The node that dies leaves the file `killed_at(step, folder)`, and
no node dies whose file exists.
"""

from __future__ import annotations

import os
import runpy
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from inspect import iscoroutinefunction
from pathlib import Path
from typing import Any, NamedTuple

from holdfast._shared.floor import LEVEL_MIN
from holdfast_node.cache.state import State
from holdfast_node.node import migration
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.placement.commands import RaiseLevel
from holdfast_node.placement.replica import PlacementReplica
from holdfast_node.shard.leader_tasks import LeaderTasks

KILL_AT = "KILL_AT"


class Step(NamedTuple):
    """The moment after a call of `owner.function` for whose arguments `is_reached` holds.

    is_everywhere: Whether every node gets there. Otherwise only leaders do.
    """

    owner: Any
    function: str
    is_reached: Callable[..., bool] = lambda *_: True
    is_everywhere: bool = True


STEPS = {
    "peers-asked": Step(migration.PeerQuery, "check_start"),
    "access-saved": Step(DataDirectory, "save_access"),
    "format-stored": Step(DataDirectory, "_update", lambda self, *_: self.stored_level == LEVEL_MIN),
    "replaying": Step(State, "apply", lambda self, *_: self.key_count > 0),
    "level-proposed": Step(
        PlacementReplica, "propose", lambda _, command, *__: isinstance(command, RaiseLevel), False
    ),
    "level-applied": Step(PlacementReplica, "apply", lambda self, *_: self.state.level == LEVEL_MIN),
    "level-stored": Step(DataDirectory, "_update", lambda self, *_: self.active_level == LEVEL_MIN),
    "shard-proposed": Step(
        LeaderTasks, "propose", lambda self, kind, *_: kind == "level" and kind in self._in_flight, False
    ),
    "shard-applied": Step(State, "apply", lambda self, *_: self.level == LEVEL_MIN),
}


def killed_at(step: Step, folder: Path) -> Path:
    """Of the leaders only the first is killed, so for their steps the nodes share one file."""
    return (folder if step.is_everywhere else folder.parent) / "killed"


def _arm(step: Step, folder: Path) -> None:
    function = getattr(step.owner, step.function)

    def die_if_reached(arguments):
        if step.is_reached(*arguments):
            with suppress(FileExistsError):
                killed_at(step, folder).touch(exist_ok=False)
                os.kill(os.getpid(), signal.SIGKILL)

    def call(*arguments, **options):
        result = function(*arguments, **options)
        die_if_reached(arguments)
        return result

    async def call_and_await(*arguments, **options):
        result = await function(*arguments, **options)
        die_if_reached(arguments)
        return result

    setattr(step.owner, step.function, call_and_await if iscoroutinefunction(function) else call)


if __name__ == "__main__":
    config = Path(sys.argv[sys.argv.index("--config") + 1])
    _arm(STEPS[os.environ[KILL_AT]], config.parent)
    runpy.run_module("holdfast_node", run_name="__main__")
