"""Generates the devices, rollout and operator actions of a `zoo` run from a seed, without I/O."""

from __future__ import annotations

import random
from typing import Final, NamedTuple

FIELD: Final = "interval"
NEW: Final = 0
"""The value that a rollout sets. The initial values are all positive."""
GROWTH: Final = 3
SOAK_S, LATE_SOAK_S = 0.5, 5.0
"""The usual soak time, and the longer one for fleets that have one of `LATE_HARMS`."""
PURPOSES: Final = ("obedient", "bad", "good", "partly bad", "bad", "unset")
"""The kinds of run, which consecutive seeds cycle through.

An obedient fleet stays connected, so its rollout and its undo must succeed.
"""
KINDS: Final = {
    "changes": "reports a value only when it changes",
    "sleeps": "has a persistent session, asks for its shadow only once, and is often off",
    "dozes": "switches its radio off without a word, at first for longer than the deadline",
    "will": "has a last will that updates its shadow",
    "clears": "acknowledges a value by clearing `desired`",
    "versions": "sends the version that it knows with each report",
    "clock": "sends timestamps from a clock that is set back again and again",
    "tokens": "restarts its tokens when it returns to its first value",
    "named": "uses a named shadow",
    "early": "has connected before the bridge, and is silent until it gets another value",
}
HARMS: Final = {
    "hangs": "never does anything again",
    "loops": "reports nothing until it gets another value",
    "cut": "reports it, and then loses its network",
    "crashes": "reports it, and closes its connection for good during the soak time",
    "reboots": "reports it, and restarts again and again until it gets another value",
}
"""What a bad value does to a device."""
LATE_HARMS: Final = ("crashes", "reboots")

Value = int | None


class Device(NamedTuple):
    """The initial state and the behaviour of one simulated device.

    Attributes:
        earlier: The value that the device runs at first.
        is_desired: Whether the desired section also has that value.
        harm: One of `HARMS`, or an empty string if the rollout's value is harmless.
        is_away: Whether the device sleeps from before the rollout starts until it has ended.
        forgets: Whether the device drops a setting that is missing from the desired section.
    """

    thing: str
    earlier: int
    kinds: frozenset[str] = frozenset()
    harm: str = ""
    is_desired: bool = True
    is_away: bool = False
    forgets: bool = False

    @property
    def name(self) -> str:
        """The name of the device's document."""
        return f"{self.thing}/settings" if "named" in self.kinds else self.thing


class Plan(NamedTuple):
    """The fleet, the rollout and the operator's behaviour for one seed.

    Attributes:
        patience_s: How long the operator waits, after the value has reached a device, before ending a rollout
            that is still running.
        aborts: Whether the operator then aborts the rollout before undoing it.
        has_writes: Whether the devices have rows, and a backend writes their documents during the rollout.
        is_standing: Whether the rollout creates a group. Its devices then have no own value at first.
    """

    seed: int
    purpose: str
    devices: tuple[Device, ...]
    canary: int
    heard_again: bool = False
    patience_s: float = 0
    aborts: bool = True
    has_writes: bool = False
    is_standing: bool = False

    @property
    def value(self) -> Value:
        return None if self.purpose == "unset" else NEW

    @property
    def soak_s(self) -> float:
        return LATE_SOAK_S if any(device.harm in LATE_HARMS for device in self.devices) else SOAK_S


def plan_of(seed: int, *, shows_log: bool = True) -> Plan:
    """Generates a seed's test plan, using only device failures that the cluster is able to detect.

    Without the broker's log, only `heard_again` can reveal a crash, and nothing reveals a restart.
    """
    plan, rng = _plan_of(seed), random.Random(f"late {seed}")
    if plan.purpose in {"obedient", "bad", "partly bad"} and seed // len(PURPOSES) % 2:
        return _with_writes(plan, is_standing=plan.purpose == "obedient" or rng.random() < 0.5)
    if plan.purpose == "good":
        devices = [
            each._replace(kinds=each.kinds | {"dozes"})
            if "sleeps" not in each.kinds and rng.random() < 0.4
            else each
            for each in plan.devices
        ]
        return plan._replace(devices=tuple(devices))
    harms = LATE_HARMS if shows_log else ("crashes",) * plan.heard_again
    share = rng.choice((0, 0.5, 1)) if harms else 0
    devices = [
        each._replace(harm=rng.choice(harms)) if each.harm and rng.random() < share else each
        for each in plan.devices
    ]
    return plan._replace(devices=tuple(devices))


def _with_writes(plan: Plan, *, is_standing: bool) -> Plan:
    """A write cures a device that loops, which then proves nothing. Only a bad rollout must stop even so."""
    devices = [
        each._replace(
            harm="hangs" if each.harm == "loops" and plan.purpose != "bad" else each.harm,
            is_desired=each.is_desired and not is_standing,
        )
        for each in plan.devices
    ]
    return plan._replace(devices=tuple(devices), has_writes=True, is_standing=is_standing)


def _plan_of(seed: int) -> Plan:
    rng, purpose = random.Random(f"zoo {seed}"), PURPOSES[seed % len(PURPOSES)]
    heard_again = purpose not in {"obedient", "unset"} and rng.random() < 0.4
    unfit = {"obedient": "sleeps", "unset": "clears"}.get(purpose)
    # Each fleet has only a few kinds, so that a whole canary can consist of one kind.
    kinds = rng.sample(
        [kind for kind in KINDS if kind not in {unfit, "dozes"}], 5 if purpose == "obedient" else 2
    )
    harms = ["cut", "cut", "hangs"] if heard_again else ["hangs", "loops"]
    harmed_share = {"bad": 1, "partly bad": 0.4}.get(purpose, 0)
    # The most recently heard devices go first, so a canary may pass before the value reaches the devices that
    # it harms.
    harms_the_early = purpose == "partly bad" and seed % 4 == 3
    devices = []
    for number in range(1, rng.randint(6, 10) + 1):
        own = {kind for kind in kinds if rng.random() < 0.5}
        harm = rng.choice(harms) if rng.random() < harmed_share else ""
        own |= {"will"} if harm == "cut" and rng.random() < 0.5 else set()
        is_desired = purpose == "unset" or rng.random() < 0.6
        if harms_the_early:
            own, is_desired = (own | {"early"} if harm else own - {"early"}), is_desired or bool(harm)
        is_away = "sleeps" in own and rng.random() < 0.6
        forgets = purpose == "unset" and rng.random() < 0.6
        devices.append(
            Device(f"s{seed}-{number}", number, frozenset(own), harm, is_desired, is_away, forgets)
        )
    timeout_s = rng.uniform(0, 3) if rng.random() < 0.25 else 35 if purpose == "good" else 25
    return Plan(seed, purpose, tuple(devices), rng.randint(1, 4), heard_again, timeout_s, rng.random() < 0.7)
