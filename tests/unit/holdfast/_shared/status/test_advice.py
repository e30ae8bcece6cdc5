"""holdfast._shared.status.advice: every kind of problem has advice that can be followed."""

from __future__ import annotations

import re
import shlex

import click
import pytest
from holdfast._shared.status.advice import ADVICE, advice_for
from holdfast._shared.status.problems import Problem
from holdfast_cli.app import root

from tests.repo.sources import ROOT


@pytest.mark.slow
@pytest.mark.parametrize("kind", ADVICE)
def test_the_commands_parse(kind):
    """With their options and arguments."""
    advice = advice_for(Problem(kind, "", node=1, group=2, namespace="fleet", job="firmware"))

    for line in re.findall(r"`holdfast (.*?)`", advice):
        command, words = root, shlex.split(line)
        while isinstance(command, click.Group):
            command = command.get_command(click.Context(command), words.pop(0))
        command.make_context("holdfast", words)


def test_without_the_placement_group_only_its_commands_are_left_out():
    down = Problem("node-down", "", node=2)

    assert "plan explain" in advice_for(down)
    assert advice_for(down, has_placement=False) == (
        "Start the node or repair the network to it, and do not stop any other node. If its service is"
        " running, read its log."
    )
    assert "`holdfast recover plan`" in advice_for(Problem("no-majority", ""), has_placement=False)


def test_the_manual_lists_every_kind():
    """Programs may rely on these names."""
    page = (ROOT / "docs/reference/status.md").read_text()

    assert [kind for kind in ADVICE if f"`{kind}`" not in page] == []
