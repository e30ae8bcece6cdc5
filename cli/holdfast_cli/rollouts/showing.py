"""Prints rollouts and their devices for the `holdfast rollout` subcommands."""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.rollouts import BAD, ENDS, UNKNOWN
from holdfast._shared.text import printable, span_text

from holdfast_cli.commands import Options
from holdfast_cli.output import Columns, Fields, count_text, one_line, print_json, print_rows, time_text

if TYPE_CHECKING:
    from holdfast.rollouts import Rollout, RolloutDevice

STANDS = "already counts for every sync. Other reads show it once a worker has rewritten the members"
_FLAGS = ("heard_again", "mute_firmware", "standing")
_DEVICE_COLUMNS: Columns[RolloutDevice] = {
    "DEVICE": ("device", printable),
    "VERDICT": "verdict",
    "WHY": lambda each: printable(_why_text(each)),
}


def _why_text(device: RolloutDevice) -> str:
    """A device that only waits for its turn has no detail."""
    if not device.detail and device.verdict == UNKNOWN:
        return device.outcome
    return device.detail


def print_rollout(options: Options, rollout: Rollout, more: dict[str, Any] | None = None) -> None:
    """Prints a rollout as labelled lines, or as JSON with the additional fields in `more`."""
    if options.is_json:
        print_json(dataclasses.asdict(rollout) | (more or {}))
        return
    title = rollout.name
    state = "planned (dry run: nothing was changed)"
    if rollout.state != "planned":
        title += f", started {time_text(rollout.created_ms)}"
        state = rollout.state
    has_stages = rollout.state in {"planned", "running", "paused"} and not rollout.stands
    status = f"holdfast rollout status {rollout.name} -n {rollout.namespace}"
    unhappy = " ".join(f"--devices {verdict}" for verdict in (BAD, UNKNOWN) if rollout.verdicts[verdict])
    lines = {
        "rollout": title,
        "state": state,
        "group": group_text(rollout),
        "reason": rollout.reason,
        "problem": rollout.problem,
        "waits for": not rollout.problem and rollout.waits_for,
        "devices": _devices_text(rollout),
        "stage": has_stages and _stage_text(rollout),
        "desired": patches.dumps(rollout.desired),
        "selection": selection_text(rollout.plan["selection"]),
        "rules": _rules_text(rollout.plan),
        "why": unhappy and f"see `{status} {unhappy}`",
        "next": _next_text(rollout),
    }
    for label, text in lines.items():
        if text:
            click.echo(f"{label:<10} {one_line(str(text))}")


def _next_text(rollout: Rollout) -> str:
    """Returns the commands by which an operator can go on, if the rollout may need one."""
    undo = f"`holdfast rollout undo {rollout.name} -n {rollout.namespace}` restores the earlier values"
    if rollout.state == "aborted":
        return undo
    if not (rollout.problem and rollout.awaited):
        return ""
    excuse = f"holdfast rollout excuse {rollout.name} DEVICE -n {rollout.namespace}"
    return f"{undo}, and `{excuse}` goes on without a device"


def device_fields(device: RolloutDevice) -> Fields:
    return device._asdict() | {"verdict": device.verdict}


def print_devices(options: Options, devices: Sequence[RolloutDevice], empty: str = "") -> None:
    document = {"devices": list(map(device_fields, devices))}
    print_rows(options, devices, _DEVICE_COLUMNS, device_fields, document=document, empty=empty)


def counts_text(rollout: Rollout) -> str:
    return ", ".join(f"{count} {verdict}" for verdict, count in rollout.verdicts.items() if count)


def _devices_text(rollout: Rollout) -> str:
    total = sum(rollout.counts.values())
    if not total:
        return "0"
    if rollout.state in ENDS and not rollout.recounted:
        return f"{total} at its end: {counts_text(rollout)}"
    return f"{total}: {counts_text(rollout)}"


def group_text(rollout: Rollout) -> str:
    """Says for whom the change of a group counts now, with or without a worker, or returns "" for others."""
    name = rollout.plan["group"]
    priority = rollout.plan["priority"]
    if not name:
        return ""
    effect = _effect_text(rollout)
    if rollout.state in {"aborting", "undoing"}:
        effect += ". Every sync obeys that, and other reads once a worker has rewritten the members"
    if priority is None:
        return f"{name}: the change {effect}"
    return f"{name} with priority {priority}: the change {effect}"


def _effect_text(rollout: Rollout) -> str:
    refused = rollout.counts.get("refused")
    match rollout.state:
        case "standing" if refused:
            effect = f"is withheld from {count_text(refused, 'member')}, and has reached all others"
        case "standing":
            effect = "has reached the documents of all members"
        case "planned" if rollout.stands:
            effect = "would count at once"
        case "planned":
            effect = "would count for all members after the last stage"
        case "aborting" | "aborted":
            effect = "counts only for the members that had fetched it"
        case "undoing" | "undone":
            effect = "counts for nobody"
        case _ if rollout.stands:
            effect = STANDS
        case _:
            effect = "counts only for the members of the stages so far"
    return effect


def _stage_text(rollout: Rollout) -> str:
    if rollout.limit < rollout.total:
        return f"{rollout.stage}, with up to {count_text(rollout.limit, 'device')}"
    text = f"{rollout.stage}, the last: all devices"
    if rollout.stage == 1:
        text += ", without a canary"
    return text


def selection_text(chosen: dict[str, Any]) -> str:
    """Formats the selection as options of `device list`."""
    words = []
    if chosen["prefix"]:
        words += ["--prefix", chosen["prefix"]]
    for name, value in sorted(chosen["labels"].items()):
        words += ["--label", f"{name}={value}"]
    for condition in chosen.get("where", ()):
        words += ["--where", condition]
    if chosen.get("differs"):
        words.append("--differs")
    if chosen.get("silent_ms"):
        words += ["--silent-for", span_text(chosen["silent_ms"])]
    if chosen.get("default_problems"):
        words.append("--default-problems")
    return shlex.join(words)


def _rules_text(plan: dict[str, Any]) -> str:
    """Formats a rollout's pacing and failure limits as options of `rollout start`."""
    canary = plan.get("canary_devices") or f"{plan['canary_percent']:g}%"
    words = [
        f"--canary {canary} --growth {plan['growth']:g} --rate {plan['rate']:.12g}",
        f"--soak {span_text(plan['soak_ms'])} --deadline {span_text(plan['deadline_ms'])}",
        f"--max-failures {plan['max_failures_percent']:g}%",
        *(f"--{flag.replace('_', '-')}" for flag in _FLAGS if plan[flag]),
    ]
    return " ".join(words)
