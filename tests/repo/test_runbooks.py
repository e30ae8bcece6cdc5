"""Each alert names its cluster, and links to a runbook whose commands parse."""

from __future__ import annotations

import re
import shlex
import subprocess

import click
import pytest
import yaml
from holdfast._shared.status.advice import ADVICE
from holdfast_cli.app import root

from tests.repo.runbooks import PAGE, SECTIONS, commands_of
from tests.repo.sources import ROOT

GROUPS = yaml.safe_load((ROOT / "deploy/prometheus-rules.yaml").read_text())["groups"]
RULES = {rule["alert"]: rule for group in GROUPS for rule in group["rules"]}
CASES = "".join(file.read_text() for file in (ROOT / "tests/repo").glob("alerts*.yaml"))


def test_alerts_and_runbooks_are_the_same():
    """In the same order."""
    assert list(SECTIONS) == list(RULES)


def test_alerts_name_existing_kinds_of_findings():
    expressions = " ".join(rule["expr"] for rule in RULES.values())
    kinds = "|".join(re.findall(r'holdfast_findings{\s*kind=~?"(.*?)"', expressions)).split("|")

    assert set(kinds) <= set(ADVICE)


@pytest.mark.parametrize("alert", RULES)
def test_an_alert_names_its_cluster_and_its_runbook(alert):
    """The cluster is in its summary, and among its labels in every case in which it fires."""
    annotations = RULES[alert]["annotations"]

    assert annotations["runbook_url"] == f"{PAGE}#{alert.lower()}"
    assert annotations["action"]
    if alert != "HoldfastNothingScraped":  # without any target, no cluster is known
        assert "$labels.cluster" in annotations["summary"]
        assert all('cluster="' in labels for labels in re.findall(f'alertname="{alert}"(.*)', CASES))


@pytest.mark.slow
@pytest.mark.parametrize("alert", RULES)
def test_the_commands_of_a_runbook_parse(alert):
    """Their variables are labels of the alert."""
    script = commands_of(alert)
    labels = re.findall(r'(\w+)="', re.search(f'alertname="{alert}"(.*)', CASES)[1])

    assert set(re.findall(r"\$\{?(\w+)", script)) <= set(labels)
    subprocess.run(["sh", "-n"], input=script, text=True, check=True, timeout=60)
    for line in re.findall(r"(?m)^holdfast (.*)", script):
        command, words = root, shlex.split(re.sub(r"\$\w+", "2", line))
        while isinstance(command, click.Group):
            command = command.get_command(click.Context(command), words.pop(0))
        command.make_context("holdfast", words)
