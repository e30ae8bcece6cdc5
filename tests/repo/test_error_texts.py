"""Code decides by the type and the fields of an error. Its text is for people, and may be reworded."""

from __future__ import annotations

import ast
import re

import pytest

from tests.repo.sources import module_name, nodes, package_files

pytestmark = pytest.mark.slow

_TEXT = re.compile(
    r"\.(message|details|msg|strerror|why)\b|\b(str|repr|describe)\((problem|failure|refusal|exc|error)\b"
    r"|^(message|details|why)$"
)
_SEARCHES = {"startswith", "endswith", "find", "search", "match", "fullmatch"}

# Where only the text tells, or where the search decides nothing.
EXCEPTIONS = {
    "holdfast_node.cache.sessions": "released nodes give one reason and no field for two refusals",
    "holdfast_raft.transport.level_query": "earlier releases name their level only in words",
    "holdfast_worker.mqtt.actions": "released nodes give one reason and field for any wrong section",
    "holdfast_worker.write_behind.database.sqlite": "SQLite has one code for many errors",
    "holdfast_cli.files.json_rows": "json has one type for all errors",
    "holdfast_cli.files.tables": "csv has one type for all errors",
    "holdfast_cli.files.errors": "json has one type for all errors",
    "holdfast.patterns._outages.callers": "Python replaces StopIteration with a plain RuntimeError",
    "holdfast_cli.commands": "it only avoids printing a field twice",
    "holdfast_node.rpc.cache.unary": "it only renames a field in the message",
    "holdfast_node.requests.messages": "it only avoids naming the revision twice in the message",
    "holdfast_cli.tools.bench.workers": "its `message` is a dict from a process, not a text",
}


def searches_text(node: ast.AST) -> bool:
    """It goes by the usual names, so it misses a text that was first put into another variable."""
    match node:
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[searched]):
            return bool(_TEXT.search(ast.unparse(searched)))
        case ast.Compare(left=compared, ops=[ast.Eq() | ast.NotEq()], comparators=[ast.Constant(str(text))]):
            return bool(text and _TEXT.search(ast.unparse(compared)))
        case ast.Call(func=ast.Attribute(value=owner, attr=name), args=arguments) if name in _SEARCHES:
            return any(_TEXT.search(ast.unparse(part)) for part in (owner, *arguments))
    return False


@pytest.mark.parametrize(
    "code",
    [
        '"failed to connect" in str(problem)',
        '(failure.details() or "").startswith("failed to connect")',
        '"already exists" not in problem.message',
        'problem.message == "no"',
        're.search("refused", failure.details)',
    ],
)
def test_a_search_is_recognised(code: str) -> None:
    assert any(map(searches_text, ast.walk(ast.parse(code))))


def test_no_caller_searches_the_text_of_an_error() -> None:
    """An exception that is no longer needed fails too."""
    searching = {module_name(path) for path in package_files() if any(map(searches_text, nodes(path)))}

    assert searching == set(EXCEPTIONS)
