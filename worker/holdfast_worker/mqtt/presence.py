"""Records whether devices are connected, and why their last message was rejected."""

from __future__ import annotations

from holdfast_worker.run import Run


class Presence:
    def __init__(self, run: Run) -> None:
        self._run = run

    def note_connection(self, thing: str, *, is_connected: bool) -> None:
        """From the broker's log."""

    def note_request(self, device: str, rejection: str) -> None:
        """rejection: empty if it was accepted."""

    async def keep(self) -> None:
        """Stores what has changed, until it is cancelled."""
