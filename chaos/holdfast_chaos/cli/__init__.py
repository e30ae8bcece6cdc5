"""The command line, `python -m holdfast_chaos`: runs, checks and reports.

Exit status: 0 valid · 1 invalid · 2 wrong usage, or a file that is no record · 3 unknown or void · 4 slow.
"""

from __future__ import annotations

import click

from holdfast_chaos.cli import campaigns, harness
from holdfast_chaos.cli.harness import command_of, nemeses_named

__all__ = ["command_of", "nemeses_named", "root"]

_VERBS = (
    harness.run_command,
    harness.campaign_command,
    harness.list_command,
    harness.check,
    harness.report_command,
    campaigns.recover_command,
    campaigns.write_behind_command,
    campaigns.regions_command,
    campaigns.rollout_command,
    campaigns.mqtt_command,
    campaigns.zoo_command,
    campaigns.follow_command,
)


@click.group("holdfast_chaos", commands=_VERBS)
def root() -> None:
    """Injects faults into a cluster and checks what its clients observed.

    \b
    A run ends with a verdict and its exit status:
      valid    0  no rule was broken
      invalid  1  a promise was broken
      unknown  3  a checker could not finish
      void     3  too little happened to prove anything
      slow     4  every promise was kept, but a time or a rate was missed
    """  # noqa: D301 - \b is click's, not Python's
