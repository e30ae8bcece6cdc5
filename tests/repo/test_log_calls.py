"""A log call must not be given a key, a device's name or a value as it is."""

from __future__ import annotations

import ast
import re

import pytest

from tests.repo.sources import ROOT, nodes, package_files

pytestmark = pytest.mark.slow

_LOG_CALL = re.compile(r"(?i)\w*log(ger)?\.(debug|info|warning|error|exception|critical|log)|warnings\.warn")
_DATA = re.compile(r"_?(key|keys|raw|place|device|topic|value|row|payload|hot_key)")


def shows_data(node: ast.AST) -> bool:
    """It goes by the usual names, so it misses data that was first put into another variable."""
    match node:
        case ast.Call(func=function) if re.fullmatch(r"len|type|.*logged\w*", ast.unparse(function)):
            return False
        case ast.Name(id=name) | ast.Attribute(attr=name) if _DATA.fullmatch(name):
            return True
        case ast.Attribute(attr=name) if name not in ("decode", "encode", "hex"):
            return False
    return any(map(shows_data, ast.iter_child_nodes(node)))


def logs_data(node: ast.AST) -> bool:
    if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
        return False
    return bool(_LOG_CALL.fullmatch(ast.unparse(node.func))) and any(map(shows_data, node.args))


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ('log.info("%r", key[:80])', True),
        ('LOGGER.debug(f"{item.value!r}")', True),
        ('log.warning("%s", change.key.decode())', True),
        ('log.warning("%s has %d bytes", logged_key(key), len(value))', False),
    ],
)
def test_data_in_a_log_call_is_recognised(code: str, is_found: bool) -> None:
    assert any(map(logs_data, ast.walk(ast.parse(code)))) == is_found


def test_no_log_call_is_given_data() -> None:
    """Use `logged_key`, `logged_device` and `logged_error`."""
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in package_files()
        for node in nodes(path)
        if logs_data(node)
    ]

    assert found == []
