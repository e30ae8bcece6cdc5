"""Result handling for all subcommands: the output folder, commit, findings and exit status."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import click

from holdfast_chaos.verdict import CheckResult, Verdict

EXIT: Final = {Verdict.VALID: 0, Verdict.INVALID: 1, Verdict.UNKNOWN: 3, Verdict.VOID: 3, Verdict.SLOW: 4}
SEVERITY: Final = (0, 4, 3, 1)
"""The exit statuses from best to worst. A series of runs exits with its worst status."""


class NoRunError(click.ClickException):
    """The cluster did not start, so there is no record to check."""

    exit_code = 3


def new_folder(out: Path | None) -> Path:
    if out is not None and out.exists():
        raise click.UsageError(f"{out} exists already; --out must name a new folder")
    return out or Path("chaos-runs") / time.strftime("%Y%m%dT%H%M%S")


def worst_status(known: Iterable[dict[str, Any]]) -> int:
    return max((EXIT[Verdict(line["verdict"])] for line in known), key=SEVERITY.index, default=0)


def current_commit() -> str:
    command = ("git", "rev-parse", "--short", "HEAD")
    completed = subprocess.run(command, check=False, capture_output=True, text=True)
    return completed.stdout.strip() or "unknown"


def print_findings(result: CheckResult) -> None:
    for finding in result.findings:
        where = f"{finding.key}: " if finding.key else ""
        click.echo(f"    [{finding.verdict}] {finding.rule}: {where}{finding.message}")
        for line in finding.story:
            click.echo(f"      {line}")
    if result.found > len(result.findings):
        click.echo(f"    ... and {result.found - len(result.findings)} more")
