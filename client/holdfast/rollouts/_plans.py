"""Checks the types of the arguments that pace a rollout. Rollouts and groups share them."""

from __future__ import annotations

import re
from datetime import timedelta
from numbers import Integral
from typing import Any, Final

from holdfast._shared.protocol.argument_types import flag, invalid, real, wrong_type
from holdfast.v1 import rollouts_pb2 as pb

DURATION_S_MAX: Final = 30 * 86_400
PRIORITIES: Final = range(-(1 << 31), 1 << 31)
_PERCENT: Final = re.compile(r"([0-9]*\.?[0-9]+) ?%")
_COUNT: Final = re.compile(r"[0-9]{1,15}")

Duration = float | timedelta


def stages_of(
    *, canary: int | str | None, growth: float | None, rate: float | None, soak: Duration | None,
    deadline: Duration | None, max_failures: str | None, heard_again: bool, mute_firmware: bool,
) -> pb.RolloutPlan:  # fmt: skip
    """Returns a plan that has only these arguments of `Rollouts.start`."""
    return pb.RolloutPlan(
        growth=None if growth is None else real(growth, "growth"),
        rate=None if rate is None else real(rate, "rate"),
        soak_ms=_ms(soak, "soak", 0),
        deadline_ms=_ms(deadline, "deadline", 0.001),
        max_failures_percent=None if max_failures is None else _percent(max_failures, "max_failures"),
        heard_again=flag(heard_again, "heard_again"),
        mute_firmware=flag(mute_firmware, "mute_firmware"),
        **_canary(canary),
    )


def priority_of(given: object) -> int:
    if isinstance(given, bool) or not isinstance(given, Integral):
        raise wrong_type("priority", "an int", given)
    if int(given) not in PRIORITIES:
        raise invalid("priority", f"must be from {PRIORITIES[0]} to {PRIORITIES[-1]}")
    return int(given)


def _ms(given: Duration | None, field: str, lowest_s: float) -> int | None:
    """Validates a duration and converts it to milliseconds. Nodes check it too, but report bounds in ms."""
    if given is None:
        return None
    seconds = given.total_seconds() if isinstance(given, timedelta) else real(given, field)
    if not lowest_s <= seconds <= DURATION_S_MAX:
        raise invalid(field, f"must be from {lowest_s:g} seconds to 30 days, not {seconds:g} seconds")
    return round(1000 * seconds)


def _percent(given: object, field: str, other: str = "") -> float:
    """Parses a percentage. A bare number is rejected, because 0.5 could mean 50% or 0.5%."""
    if given in (0, "0"):
        return 0
    matched = _PERCENT.fullmatch(given) if isinstance(given, str) else None
    if not matched:
        raise invalid(field, f'must be a share such as "5%"{other}, not {given!r}')
    return float(matched[1])


def _canary(given: int | str | None) -> dict[str, Any]:
    if given is None:
        return {}
    if isinstance(given, str | Integral) and _COUNT.fullmatch(str(given)):
        return {"canary_devices": int(given)}
    return {"canary_percent": _percent(given, "canary", ", or a number of devices")}
