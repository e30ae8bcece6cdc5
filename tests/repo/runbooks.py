"""Reads the runbooks, for their tests and for the dashboards."""

from __future__ import annotations

import re

from tests.repo.sources import ROOT

PAGE = "docs/operations/runbooks.md"
SECTIONS = dict(re.findall(r"(?ms)^## (\w+)\n(.*?)(?=^## |\Z)", (ROOT / PAGE).read_text()))


def commands_of(alert: str) -> str:
    """Returns the script of an alert's runbook, or of the runbook to which it refers instead."""
    if script := re.search(r"(?s)```sh\n(.*?)```", SECTIONS[alert]):
        return script[1]
    (other,) = re.findall(r"\[(Holdfast\w+)]", SECTIONS[alert])
    return commands_of(other)
