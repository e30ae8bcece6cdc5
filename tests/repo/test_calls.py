"""Rules for how our code calls a cluster."""

from __future__ import annotations

import ast
import re

import pytest

from tests.repo.sources import ROOT, nodes, package_files

pytestmark = pytest.mark.slow

METHODS = {
    name
    for proto in (ROOT / "proto").rglob("*.proto")
    for name in re.findall(r"rpc (\w+)\(", proto.read_text())
}
# With these a node says which method it is serving, to check a right or to write the audit log.
SERVING = {
    "grants",
    "authorize",
    "recorded",
    "methods_of",
    "_check",
    "_add_age",
    "_authorize",
    "_receipt",
}


def names_a_method(node: ast.AST) -> bool:
    """Whether it is a call with an argument like "GetMap", "Placement/GetMap" or a path made of parts."""
    if not isinstance(node, ast.Call):
        return False
    match node.func:
        case ast.Name(id=name) | ast.Attribute(attr=name) if name in SERVING:
            return False
    for given in (*node.args, *(each.value for each in node.keywords)):
        if isinstance(given, ast.Constant) and isinstance(given.value, str):
            if " " not in given.value and given.value.rpartition("/")[2] in METHODS:
                return True
        elif isinstance(given, ast.JoinedStr) and ast.unparse(given)[2:].startswith("/holdfast.v1."):
            return True
    return False


def test_no_call_names_its_method_by_a_string():
    """mypy checks a method of `holdfast._admin.methods.Admin`, and `rpc_of` finds any from its request."""
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in package_files()
        for node in nodes(path)
        if names_a_method(node)
    ]

    assert found == []


@pytest.mark.parametrize(
    ("text", "is_one"),
    [
        ('ask("ListNodes", request)', True),
        ('side.call(method="Placement/SetNamespace")', True),
        ('unary.call(session, f"/holdfast.v1.Rollouts/{method}", data)', True),
        ("admin.list_nodes(request)", False),
        ('caller.grants("Cache/Stream")', False),
    ],
)
def test_a_method_in_a_string_is_recognized(text, is_one):
    """Also with its service, and in a path."""
    assert names_a_method(ast.parse(text, mode="eval").body) == is_one


def test_only_the_sdk_uses_the_backend_of_a_client():
    """All others use the functions of `holdfast._admin.clients`."""
    folders = ("bench", "cachenode", "chaos", "cli", "examples", "worker")
    files = (path for folder in folders for path in (ROOT / folder).rglob("*.py"))

    assert [str(p.relative_to(ROOT)) for p in files if re.search(r"\._backend\b", p.read_text())] == []
