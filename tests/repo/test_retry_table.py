"""Only `holdfast/_shared/retry.py` says which failures are worth another attempt."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest
from holdfast._shared.retry import is_transient
from holdfast.errors import Reason

from tests.repo.sources import nodes, package_files, shown

pytestmark = pytest.mark.slow

# Start of a path -> why it may list such reasons.
MAY_LIST = {
    "client/holdfast/_shared/retry.py": "the table",
    "client/holdfast/_session/router.py": "which failures make it forget a leader; it decides no retry",
    "cachenode/holdfast_node/monitoring/namespace_traffic.py": "which errors are refusals in metrics",
}
PASSING = {f"Reason.{reason.name}" for reason in Reason if is_transient(reason)}


def lists_of_passing_reasons(path: Path) -> list[str]:
    """The sets, tuples, lists and patterns that name several retryable reasons."""
    return [
        f"{shown(path)}:{node.lineno}"
        for node in nodes(path)
        if isinstance(node, ast.Set | ast.Tuple | ast.List | ast.MatchOr)
        and len(PASSING.intersection(map(ast.unparse, ast.iter_child_nodes(node)))) > 1
    ]


def test_no_module_keeps_its_own_set_of_retryable_reasons():
    """Copies come to disagree. Use the table, and put a real difference into `Policy`."""
    others = [path for path in package_files() if not shown(path).startswith(tuple(MAY_LIST))]

    assert [place for path in others for place in lists_of_passing_reasons(path)] == []
