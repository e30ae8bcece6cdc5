"""Derives default thresholds for a run from its request rate, where the user has set none.

Whatever the rate is, the defaults require `OPERATIONS_MIN` answered operations.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast_chaos.runner import RunOptions

OPERATIONS_MIN: Final = 100
RATE_SHARE: Final = 1 / 6
"""The share of the request rate that must be answered.

Clients wait during outages, and do not catch up afterwards.
"""
MIXED_RATE_MIN: Final = 50.0
"""The default minimum rate for scenarios and campaigns, some of whose faults stop all nodes."""
RECOVERY_REQUESTS: Final = 60
"""The number of requests that the default recovery bound leaves time for.

Fewer requests might by chance contain no write, which would look like a slow recovery.
"""


class Limits(NamedTuple):
    """The thresholds that the user has set, with None for each one left at its default."""

    rate_min: float | None = None
    operations_min: int | None = None
    recovery_ms: float | None = None

    def applied_to(self, options: RunOptions) -> RunOptions:
        """Returns `options` with these limits, adapting any unset limit to the request rate."""
        rate_min, operations_min, recovery_ms = self
        if rate_min is None:
            rate_min = round(min(options.rate_min, options.rate * RATE_SHARE), 1)
        if operations_min is None:
            operations_min = OPERATIONS_MIN
        if recovery_ms is None:
            recovery_ms = max(options.recovery_ms, round(1000 * RECOVERY_REQUESTS / options.rate, 0))
        return options._replace(rate_min=rate_min, operations_min=operations_min, recovery_ms=recovery_ms)
