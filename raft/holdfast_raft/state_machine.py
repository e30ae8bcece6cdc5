"""What a group requires of the state machine that it replicates.

Invariants that the owner keeps:
- `apply` is deterministic: the same entries in the same order give the same state and results on every
  replica. It never raises because of an entry's content. The one exception is `UnknownEntry`, which stops the
  replica: skipping an entry would let the replicas differ.
- Everything runs on the node's loop thread. No method blocks or awaits.
- An image is frozen at one index: later entries do not change its chunks.
- A machine that is restored from an image of s behaves like s for every further entry.

After hashicorp/raft's FSM and docs/internals/decisions.md D16.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol


class UnknownEntry(Exception):
    """This version does not know the entry's kind or format. The replica stops and needs an upgrade."""


class CorruptImage(Exception):
    """A snapshot is damaged or incomplete. Nothing was installed."""


class Image(Protocol):
    """A frozen state that is being written to a snapshot."""

    def chunks(self) -> Iterator[bytes]:
        """Yields the state in chunks of at most about 256 KiB (one oversized value may exceed it).

        Each step takes at most a few ms. The caller takes one step in each turn.
        """
        ...

    def release(self) -> None:
        """Releases the frozen state, even if not all of its chunks were read. Idempotent."""
        ...


class Builder(Protocol):
    """A state that is being restored beside the current one."""

    def feed(self, chunk: bytes) -> None:
        """Adds the next chunk to the state. Raises CorruptImage if the chunk is invalid."""
        ...

    def finish(self) -> None:
        """Ends the restore after the last chunk. Raises CorruptImage if something is missing."""
        ...


class StateMachine(Protocol):
    """The state that a group replicates."""

    def apply(self, index: int, term: int, data: bytes, context: object | None) -> object:
        """Applies one entry and returns its result, which the proposer receives.

        `context` comes from the proposer on this node, for example a decoded form of `data`. It is None on
        the other replicas, so it may save work but must not change the outcome.
        """
        ...

    def freeze(self) -> Image:
        """Returns a frozen image of the state, cheaply. The group holds at most one image at a time."""
        ...

    def builder(self) -> Builder:
        """Returns a builder that restores a snapshot without touching the current state."""
        ...

    def install(self, builder: Builder) -> None:
        """Replaces the current state by that of a finished builder. O(1)."""
        ...

    def role_changed(self, leading: bool) -> None:
        """Handles the start or end of leadership. It starts once all earlier terms' entries are applied."""
        ...

    def received(self, sender: int, data: bytes) -> None:
        """Handles bytes, such as touch samples, that another replica sent with `Group.send_payload`."""
        ...

    def turn(self) -> None:
        """Does pending work, and may propose entries.

        It is called after `Driver.mark` has requested a turn, and after events such as a role change.
        """
        ...

    def close(self) -> None:
        """Shuts the machine down after its replica has stopped permanently."""
        ...


def why_not_applied(error: Exception) -> str:
    """Describes why an entry cannot be applied. An unexpected error may quote data, so it gives its type."""
    return str(error) if isinstance(error, UnknownEntry) else type(error).__name__
