"""Remembers which clients use a certificate that is about to expire.

Connections report their certificate after the handshake and at their periodic check, never for a request.
"""

from __future__ import annotations

import math
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from holdfast._shared.network.renewal import DAY_S, notice_s
from holdfast._shared.text import count_text

WARN_S: Final = 14 * DAY_S
LIFETIME_S_MIN: Final = 7 * DAY_S
"""The shortest certificate lifetime that gets warnings.

A certificate with a shorter lifetime is assumed to be renewed automatically.
"""
REMEMBERED_S: Final = 25 * 3600
"""How long a client is remembered, so that a daily one such as a backup is reported without gaps."""
REPLACED_S: Final = 15
"""How long an expiring certificate is still reported after its last use, once a renewal was seen.

Other processes with the same name have this long to show that they still use the old file.
"""
CLIENTS_MAX: Final = 1000
"""The maximum number of tracked clients.

Further clients are ignored, because the finding has been raised by then anyway.
"""
NAME_CHARACTERS_MAX: Final = 80


def expiry_text(expires_s: float, now_s: float) -> str:
    """Returns the end of a sentence, such as `expires at 2027-01-05 12:00 UTC`."""
    verb = "expires" if expires_s > now_s else "expired"
    return f"{verb} at {time.strftime('%Y-%m-%d %H:%M UTC', time.gmtime(expires_s))}"


def warning_time(decoded: Mapping[str, Any], valid_until: float) -> float:
    """Returns when to begin warning about a certificate, given as the `ssl` module decodes it.

    `valid_until` is the end of its chain.
    """
    try:
        begins = ssl.cert_time_to_seconds(decoded["notBefore"])
        lifetime_s = ssl.cert_time_to_seconds(decoded["notAfter"]) - begins
    except KeyError, ValueError:
        return valid_until - WARN_S
    if lifetime_s < LIFETIME_S_MIN:
        return math.inf
    return valid_until - notice_s("warning", lifetime_s)


@dataclass(slots=True)
class _Use:
    valid_until: float
    seen_at: float
    remembered_s: float = REMEMBERED_S


class ExpiringClients:
    """The expiring certificates that this node has seen lately, by client name. Times are Unix times."""

    def __init__(self) -> None:
        self._uses: dict[str, _Use] = {}

    def record_expiring(self, name: str, valid_until: float, now: float) -> None:
        if name in self._uses or len(self._uses) < CLIENTS_MAX:
            self._uses[name] = _Use(valid_until, now)

    def record_renewed(self, name: str) -> None:
        if name in self._uses:
            self._uses[name].remembered_s = REPLACED_S

    def problems(self, now: float) -> list[str]:
        """Returns a warning about the certificate that expires first, and forgets unused certificates."""
        self._uses = {name: use for name, use in self._uses.items() if now < use.seen_at + use.remembered_s}
        if not self._uses:
            return []
        valid_until, name = min((use.valid_until, name) for name, use in self._uses.items())
        client = f"client {name[:NAME_CHARACTERS_MAX]!r}"
        text = f"the certificate of {client}, or its CA, {expiry_text(valid_until, now)}"
        if others := len(self._uses) - 1:
            at_least = "at least " if len(self._uses) == CLIENTS_MAX else ""
            text += f", followed by {at_least}{count_text(others, 'other')}"
        return [text]
