"""Checks the plan of a rollout, and fills in its defaults."""

from __future__ import annotations

import math
from collections.abc import MutableSequence
from typing import Final

from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.documents import patches
from holdfast._shared.documents.selection import Selection
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.arguments import check_name
from holdfast.errors import HoldfastError
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

REQUEST_ID_BYTES_MAX: Final = 64
MONTH_MS: Final = 30 * 86_400_000
_NUMBERS: Final = {  # default, lowest, highest
    "growth": (5, 1.01, 1000),
    "rate": (1000, 0.001, 1e6),
    "soak_ms": (60_000, 0, MONTH_MS),
    "deadline_ms": (300_000, 1, MONTH_MS),
    "max_failures_percent": (10, 0, 100),
}


def complete(plan: pb.RolloutPlan) -> None:
    """Fills in the plan's defaults, and raises INVALID if the plan is not valid."""
    for name, (default, lowest, highest) in _NUMBERS.items():
        if not plan.HasField(name):  # type: ignore[arg-type]  # the stub wants a literal
            setattr(plan, name, default)
        given = getattr(plan, name)
        if not lowest <= given <= highest:
            raise invalid(name, f"must be from {lowest:.12g} to {highest:.12g}, not {given:.12g}")
    if plan.WhichOneof("canary") is None:
        plan.canary_percent = 1
    if not (plan.canary_devices or 0 < plan.canary_percent <= 100):
        raise invalid("canary", "must be at least one device, or a share above 0 % and up to 100 %")
    if plan.heard_again and plan.mute_firmware:
        raise invalid("mute_firmware", "cannot be combined with heard_again, which needs devices that speak")
    check_names(plan.devices)
    Selection(plan.selection)
    _check_values(plan)
    chosen = plan.selection
    has_conditions = chosen.where or chosen.differs or chosen.silent_ms or chosen.default_problems
    if plan.standing and (plan.devices or has_conditions):
        why = "a device could join the group by what it reports, and receive the group's settings"
        raise invalid("standing", f"selects only by prefix and labels. With conditions, {why}")
    if not plan.standing and (plan.group or plan.HasField("priority")):
        raise invalid(
            "standing", "must be set for a group's name or priority (on the command line, --standing)"
        )


def check_start(request: pb.RolloutsStartRequest) -> None:
    """Completes the plan of a request, and raises INVALID if the request is not valid."""
    plan = request.plan
    check_request_id(request.request_id)
    complete(plan)
    if plan.desired == "{}" and not plan.HasField("priority"):
        raise empty_patch()
    if plan.group:
        check_name(plan.group, "group", "group name")


def check_request_id(request_id: str) -> None:
    if len(request_id.encode()) > REQUEST_ID_BYTES_MAX:
        raise invalid("request_id", f"has more than {REQUEST_ID_BYTES_MAX} bytes")


def check_scope(request: pb.RolloutsStartRequest, feature_level: int) -> None:
    """Raises INVALID unless the request either selects devices, or asks for all of them."""
    plan = request.plan
    has_criterion = bool(plan.devices or plan.selection.ListFields())
    if has_criterion and request.all_devices:
        raise invalid("all_devices", "cannot be combined with a selection: give either --all or a selection")
    # That is how clients of 0.7.0 ask for all devices.
    is_all_by_old_rule = feature_level < SAFE_DEFAULTS_LEVEL and plan.HasField("selection")
    if not (has_criterion or request.all_devices or is_all_by_old_rule):
        raise invalid(
            "selection",
            "is empty, so it selects nothing: give a prefix, a label, a condition or devices. For the whole"
            " fleet, set all_devices (on the command line, --all)",
        )


def check_names(devices: MutableSequence[str]) -> None:
    """Removes repeated names, and raises INVALID for one that no device can have."""
    if any(not 0 < len(name.encode()) <= DEVICE_BYTES_MAX for name in devices):
        raise invalid("devices", f"each name must have 1 to {DEVICE_BYTES_MAX} bytes")
    devices[:] = list(dict.fromkeys(devices))


def _check_values(plan: pb.RolloutPlan) -> None:
    patch = patches.patch_of(plan.desired or "{}", "desired")
    if not patch and not plan.standing:  # a group's change may be its priority, or its deletion
        raise empty_patch()
    for path, value in patches.fields(patch).items():
        if value == {}:
            raise invalid(
                patches.where(("desired", *path)), "is an empty object: name its fields, or delete it"
            )
    plan.desired = patches.dumps(patch)


def empty_patch() -> HoldfastError:
    return invalid("desired", "is empty: name a field to set or delete")


def canary_size(plan: pb.RolloutPlan, total: int) -> int:
    """Returns the number of canary devices. A percentage is rounded down, but gives at least one device."""
    return plan.canary_devices or max(1, math.floor(round(total * plan.canary_percent / 100, 6)))
