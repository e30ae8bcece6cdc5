"""Every command that a message advises names its namespace.

Without one, the command would act on the reader's current namespace, which may have a job, consumer or key of
the same name. Code that cannot know the name writes NAMESPACE, which no command accepts.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache

import click
import pytest
from holdfast_cli.app import root

from tests.repo.sources import ROOT, package_files, syntax

# Their first argument is the namespace.
BY_ARGUMENT = ("namespace", "mirror", "auth namespace")
# Without a namespace, they show all of them or concern none.
EXEMPT = (
    "job list", "namespace list", "namespace create", "mirror status", "shard list", "shard top", "cluster",
    "backup", "role", "context", "worker", "shell", "bench", "simulate-devices",
)  # fmt: skip
VALUE = r"(\{|\$\{|NAMESPACE\b|default\b)"


def _commands(command: click.Command, words: str) -> Iterator[str]:
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from _commands(command.get_command(context, name), f"{words} {name}".lstrip())
    elif words.startswith(BY_ARGUMENT) or any("-n" in parameter.opts for parameter in command.params):
        yield words


@cache
def _pattern() -> re.Pattern[str]:
    names = "|".join(name for name in _commands(root, "") if not name.startswith(EXEMPT))
    return re.compile(rf"holdfast ({names})(?![\w:-])((?:(?!holdfast |\. )[^`<\n])*)")


def nameless(text: str) -> list[str]:
    """Returns the commands in a text that name no namespace."""
    found = []
    for match in _pattern().finditer(text):
        if match[1].startswith(BY_ARGUMENT):
            is_named = re.match(rf" ({VALUE}|NAME\b)", match[2])
        else:
            is_named = re.search(rf" -n {VALUE}|path\}}|\}}/\{{|NAMESPACE/", match[2])
        if not is_named:
            found.append(match[0])
    return found


def messages(node: ast.AST) -> Iterator[tuple[int, str]]:
    """Yields the strings of a module with their lines, except for docstrings, help and examples."""
    match node:
        case ast.Expr(value=ast.Constant()) | ast.keyword(arg="help"):
            return
        case ast.Constant(str(text)):
            if "$ holdfast " not in text:
                yield node.lineno, text
        case ast.JoinedStr(values=parts):
            texts = (p.value if isinstance(p, ast.Constant) else f"{{{ast.unparse(p.value)}}}" for p in parts)
            yield node.lineno, "".join(texts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from messages(child)


@pytest.mark.parametrize(
    ("text", "is_named"),
    [
        ("run `holdfast follow delete {job}`", False),
        ("run `holdfast follow delete {job.path}`", True),
        ("`holdfast rollout abort {name}`, or `holdfast rollout undo {name} -n {namespace}`", False),
        ("`holdfast namespace set --max-keys`", False),
        ("`holdfast namespace set NAMESPACE --max-keys`", True),
    ],
)
def test_the_check_tells_them_apart(text: str, is_named: bool) -> None:
    assert (not nameless(text)) == is_named


def test_the_messages_of_all_programs_name_the_namespace() -> None:
    found = []
    for path in package_files():
        if "holdfast " in path.read_text() and "holdfast_chaos" not in path.parts:
            for line, text in messages(syntax(path)):
                found += [f"{path.relative_to(ROOT)}:{line}: {command}" for command in nameless(text)]
    assert not found, "\n".join(found)


def test_the_console_and_the_alerts_name_the_namespace() -> None:
    pages = (ROOT / "cachenode/holdfast_node/console").rglob("*.js")
    found = [
        f"{path.relative_to(ROOT)}: {command}"
        for path in (*pages, ROOT / "deploy/prometheus-rules.yaml")
        for line in path.read_text().splitlines()
        if not line.lstrip().startswith(("//", "/*", "*", "#"))
        for command in nameless(line)
    ]
    assert not found, "\n".join(found)
