"""Combines the counts that the processes of a bench report, second by second.

A second is complete when every process has reported it or has ended. One process may be seconds ahead of
another.
"""

from __future__ import annotations

from holdfast_cli.tools.bench.counts import Counts


class Timeline:
    """The counts of a benchmark over time.

    Attributes:
        whole: The sum of everything reported so far. Its duration comes from the process that ran longest.
        seconds: The counts of each second that all running processes have reported, in order.
    """

    def __init__(self, processes: int) -> None:
        self.whole = Counts()
        self.seconds: list[Counts] = []
        self._seconds_of = [0] * processes
        self._took_s = [0.0] * processes
        self._running = set(range(processes))
        self._open: dict[int, Counts] = {}

    def add(self, process: int, counts: Counts) -> list[Counts]:
        """Records a process's counts for its next second, and returns the newly completed seconds.

        A second is complete once every running process has reported it.
        """
        second = self._seconds_of[process]
        self._seconds_of[process] += 1
        self._took_s[process] += counts.seconds
        merged = self._open.setdefault(second, Counts())
        merged.merge(counts)
        merged.seconds = max(merged.seconds, counts.seconds)
        self.whole.merge(counts)
        self.whole.seconds = max(self._took_s)
        return self._complete()

    def end(self, process: int) -> list[Counts]:
        """Marks a process as ended, and returns the counts of the seconds that are now complete.

        A second is complete once every running process has reported it.
        """
        self._running.discard(process)
        return self._complete()

    def _complete(self) -> list[Counts]:
        complete = []
        while (second := len(self.seconds)) in self._open:
            if any(self._seconds_of[process] <= second for process in self._running):
                break
            complete.append(self._open.pop(second))
            self.seconds.append(complete[-1])
        return complete

    def __repr__(self) -> str:
        return f"<Timeline of {len(self._seconds_of)} processes, {len(self.seconds)} seconds>"
