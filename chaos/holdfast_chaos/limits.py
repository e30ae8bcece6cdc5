"""The limits by which a run is judged, where the user has set none: they follow its rate.

Invariant: however low the rate, the default demands OPERATIONS_MIN answered operations.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast_chaos.runner import RunOptions

OPERATIONS_MIN: Final = 100
RATE_SHARE: Final = 1 / 6
"""Of the rate, this much must be answered. Clients wait during outages, and do not catch up."""
MIXED_RATE_MIN: Final = 50.0
"""The usual minimum of scenarios and campaigns, some of whose faults stop all nodes."""
RECOVERY_REQUESTS: Final = 60
"""Fewer requests after healing may by chance contain no write, which would look like a slow recovery."""


class Limits(NamedTuple):
    """What the user has set; None: nothing."""

    rate_min: float | None = None
    operations_min: int | None = None
    recovery_ms: float | None = None

    def applied_to(self, options: RunOptions) -> RunOptions:
        """The options with these limits. For one that is not set, theirs is adapted to their rate."""
        rate_min, operations_min, recovery_ms = self
        if rate_min is None:
            rate_min = round(min(options.rate_min, options.rate * RATE_SHARE), 1)
            if operations_min is None:
                operations_min = max(OPERATIONS_MIN, int(rate_min * options.seconds))
        if recovery_ms is None:
            recovery_ms = max(options.recovery_ms, round(1000 * RECOVERY_REQUESTS / options.rate, 0))
        return options._replace(rate_min=rate_min, operations_min=operations_min, recovery_ms=recovery_ms)
