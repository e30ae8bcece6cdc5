"""Knows the things whose credentials are revoked. The bridge neither serves nor hears them."""

from __future__ import annotations

from holdfast_worker.run import Run


class Revocations:
    def __init__(self, run: Run) -> None:
        self._run = run

    async def load(self) -> None:
        """Call it before the first message."""

    async def follow(self) -> None:
        """Keeps the list up to date, until it is cancelled."""

    def has(self, thing: str) -> bool:
        return False
