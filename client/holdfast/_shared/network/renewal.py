"""When a certificate that nobody has renewed deserves an alert.

Tools such as cert-manager renew a certificate after two thirds of its life, so no alert begins before that.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from holdfast._shared.network.x509 import Fields

DAY_S: Final = 86_400
_NOTICES: Final = {"warning": (14 * DAY_S, 1 / 4), "critical": (2 * DAY_S, 1 / 8)}
"""How long before the expiry each severity begins: the shorter of a time and a share of the life."""


def notice_s(severity: str, lifetime_s: float) -> float:
    """Returns how long before its expiry a certificate with this lifetime deserves the severity."""
    longest_s, share = _NOTICES[severity]
    return min(longest_s, share * lifetime_s)


def alert_times(chain: Iterable[Fields]) -> dict[str, float]:
    """Returns for each severity the Unix time from which one of these certificates deserves it."""
    lives = [(each.valid_until, each.valid_until - each.valid_from) for each in chain]
    return {
        severity: min(until - notice_s(severity, lifetime_s) for until, lifetime_s in lives)
        for severity in _NOTICES
    }
