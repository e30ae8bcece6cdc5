"""The stored directories of three nodes below the floor, which were killed with much left to settle.

Every case has all of this:

    namespace  state
    tail       Node 3 ends with an entry that only it has, and that a later leader has overwritten. Nodes 1
               and 2 have acknowledged writes that node 3 lacks. Node 1 ends with an entry that only it has.
               From 0.6.0 on, an acknowledged write has a condition that holds only under the old rules.
    unsealed   A split is about to seal its shard.
    sealed     A split has sealed its shard, and the map does not show it. Node 3 knows neither plan nor Seal.
    merging    A merge has sealed one of its two shards.
    moving     A move has made its copy. The shard has only two replicas.

Some cases also have a finalization that was interrupted.
"""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from holdfast_node.cache.encoding import commands
from holdfast_node.cache.seal import Seal
from holdfast_raft.consensus.engine import REGULAR
from holdfast_raft.platform.file_disk import ReadOnlyDisk
from holdfast_raft.wal.replay import Stored, replay_wal
from holdfast_raft.wal.wal import FOLDER

from tests.integration.process_cluster import ProcessCluster
from tests.release.stored_cluster import StoredCluster, alone_on_the_ports

STORED: Final = Path(__file__).parent / "stored"
TAIL: Final = "tail"
# Keys in that namespace. The first two were never acknowledged, and are their own values.
UNDECIDED: Final = "only on node 1"
OVERWRITTEN: Final = "only on node 3"
CONDITIONAL: Final = "conditional"


class Case(NamedTuple):
    """How a set of directories came about.

    Attributes:
        release, level: What created the cluster, and the level of all its shards.
        finalized_by: The release that ran the cluster last, and began to finalize it.
        is_active: Whether that got as far as the placement group. If not, node 3 has not stored the level.
    """

    release: str
    level: int
    finalized_by: str = ""
    is_active: bool = False

    @property
    def has_tombstones(self) -> bool:
        """Whether deleting a device that is not cached leaves an entry in the log."""
        return self.level >= 7


CASES: Final = {
    "0.1.0": Case("0.1.0", 0),
    "0.3.0": Case("0.3.0", 4),
    "0.6.0": Case("0.6.0", 7),
    "0.1.0-half-stored": Case("0.1.0", 0, finalized_by="0.7.0"),
    "0.6.0-half-stored": Case("0.6.0", 7, finalized_by="0.7.0"),
    "0.6.0-shards-behind": Case("0.6.0", 7, finalized_by="0.7.0", is_active=True),
}


def record_of(name: str) -> dict[str, Any]:
    """What the recorder has noted."""
    return json.loads((STORED / f"{name}.json").read_text(encoding="utf-8"))


def unpack(name: str, home: Path) -> None:
    with tarfile.open(STORED / f"{name}.tar.xz") as archive:
        archive.extractall(home)


@contextmanager
def on_directories(name: str, home: Path) -> Iterator[ProcessCluster]:
    """Nodes with the directories of a case, at the addresses that they had. They are not yet started."""
    with alone_on_the_ports(), closing(StoredCluster(home)) as cluster:
        unpack(name, home)
        yield cluster


def data_of(home: Path, node: int) -> Path:
    return home / f"node-{node}/data"


def levels_of(home: Path, node: int) -> tuple[int, int]:
    """The stored and the active level in a node's node.json."""
    document = json.loads((data_of(home, node) / "node.json").read_text(encoding="utf-8"))
    return document["format"] - 1, document.get("active_level", 0)


def logs_of(home: Path, node: int) -> dict[int, dict[int, Stored]]:
    """Group -> index -> entry, from a node's WAL."""
    replay = replay_wal(ReadOnlyDisk(data_of(home, node)), FOLDER)
    return {group: log.entries for group, log in replay.groups.items()}


def commands_in(log: dict[int, Stored]) -> list[bytes]:
    """What a log gives its state machine, so not the entries with which leaders begin their terms."""
    return [entry.data[1:] for entry in log.values() if entry.data.startswith(REGULAR)]


def entries_in(log: dict[int, Stored]) -> list[commands.Entry]:
    """The entries of a shard's log."""
    return [commands.decode_entry(command) for command in commands_in(log)]


def seals_in(log: dict[int, Stored]) -> list[Seal]:
    return [entry.seal for entry in entries_in(log) if entry.seal is not None]
