"""Only `apply`, the readers of stored data and the migration know the feature levels up to the floor.

All other code assumes what the floor offers: docs/internals/feature-levels.md#the-floor.
"""

from __future__ import annotations

import ast
import re
import subprocess

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast_node import feature_levels

from tests.repo.sources import ROOT, nodes, package_files

pytestmark = pytest.mark.slow

NODE = "cachenode/holdfast_node"
APPLY_AND_READERS = (
    f"{NODE}/feature_levels.py",
    f"{NODE}/cache/",  # tests/release/test_old_rules.py lists each of its comparisons
    f"{NODE}/placement/commands.py",
    f"{NODE}/placement/content.py",
    f"{NODE}/placement/image.py",
    f"{NODE}/placement/nodes.py",
    f"{NODE}/placement/state.py",
    f"{NODE}/node/migration.py",
    "proto/holdfast_node/",
)
# The migration, its gates and the tests of the welcome may ask whether the floor is reached.
MAY_NAME_THE_FLOOR = (
    "cli/holdfast_cli/admin/cluster_upgrade.py",
    "cli/holdfast_cli/backup/restore.py",
    "client/holdfast/_admin/identity.py",
    "client/holdfast/_session/session.py",
    "client/holdfast/_shared/floor.py",
    f"{NODE}/backup/service.py",
    f"{NODE}/feature_levels.py",
    f"{NODE}/node/data_directory.py",
    f"{NODE}/node/joining.py",
    f"{NODE}/node/migration.py",
    f"{NODE}/placement/controller.py",
    f"{NODE}/placement/replica.py",
    f"{NODE}/process/node_parts.py",
    f"{NODE}/process/node_stats.py",
    f"{NODE}/process/server.py",
    f"{NODE}/recovery/coordinator.py",
    f"{NODE}/recovery/new_cluster.py",
    f"{NODE}/recovery/service.py",
    f"{NODE}/requests/context.py",
    f"{NODE}/shard/leader_tasks.py",
    f"{NODE}/shard/writes.py",
)
PAGES_ON_OLD_LEVELS = ("docs/operations/upgrade.md", "docs/internals/formats.md")

OLD_CONSTANTS = {
    name for name, value in vars(feature_levels).items() if name.endswith("_LEVEL") and value <= LEVEL_MIN
}
LEVEL_NAME = re.compile(r"(?:\w+_)?level", re.IGNORECASE)
IN_WORDS = re.compile(r"(?i)\blevels?(?:[ \n/#*\"]|\\n)+(?:of |below |above )?(\d+)\b(?![.,]\d)")
IN_OTHER_LANGUAGES = re.compile(r"(?i)feature_?level(?:\(\))?\s*(?:[<>]=?|[!=]==?)\s*(\d+)")


def name_of(node: ast.AST) -> str:
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.name if isinstance(node, ast.alias) else ""


def names_an_old_level(node: ast.AST) -> bool:
    """Whether it is the constant of such a level, or compares a level with such a number."""
    if not isinstance(node, ast.Compare):
        return name_of(node) in OLD_CONSTANTS
    sides = (node.left, *node.comparators)
    numbers = [side.value for side in sides if isinstance(side, ast.Constant) and type(side.value) is int]
    has_level = any(LEVEL_NAME.fullmatch(name_of(side)) for side in sides)
    return has_level and any(number <= LEVEL_MIN for number in numbers)


def old_levels_in(text: str) -> list[str]:
    matches = (*IN_WORDS.finditer(text), *IN_OTHER_LANGUAGES.finditer(text))
    return [match[0] for match in matches if int(match[1]) <= LEVEL_MIN]


def places(is_found, allowed: tuple[str, ...]) -> list[str]:
    """The lines of the packages, outside the allowed files, with a syntax node that `is_found`."""
    return [
        f"{name}:{node.lineno}"
        for path in package_files()
        if not (name := str(path.relative_to(ROOT))).startswith(allowed)
        for node in nodes(path)
        if is_found(node)
    ]


def test_no_other_code_names_a_level_up_to_the_floor():
    assert places(names_an_old_level, APPLY_AND_READERS) == []


def test_only_the_migration_and_its_gates_name_the_floor():
    assert places(lambda node: name_of(node) == "LEVEL_MIN", MAY_NAME_THE_FLOOR) == []


def test_no_other_text_mentions_a_level_up_to_the_floor():
    """In the manual, messages, comments and the packages of other languages."""
    command = ["git", "grep", "--untracked", "-I", "--files-with-matches", "--ignore-case", "level"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    allowed = (*APPLY_AND_READERS, *PAGES_ON_OLD_LEVELS, f"{NODE}/v1/", "tests/")
    found = {
        name: mentions
        for name in names
        if not name.startswith(allowed)
        if (mentions := old_levels_in((ROOT / name).read_text(encoding="utf-8")))
    }

    assert found == {}


def test_each_constant_of_an_old_level_is_used():
    own = ROOT / NODE / "feature_levels.py"
    used = {name_of(node) for path in package_files() if path != own for node in nodes(path)}

    assert OLD_CONSTANTS - used == set()


@pytest.mark.parametrize(
    ("code", "is_old"),
    [
        ("from holdfast_node.feature_levels import ACCESS_LEVEL", True),
        ("level >= feature_levels.RULES_LEVEL", True),
        ("context.feature_level >= 4", True),
        (f"{LEVEL_MIN} > state.level", True),
        (f"state.level < {LEVEL_MIN + 1}", False),
        ("level == Level.ANY", False),
    ],
)
def test_the_check_of_code_finds_constants_and_numbers(code, is_old):
    assert any(map(names_an_old_level, ast.walk(ast.parse(code)))) == is_old


@pytest.mark.parametrize(
    ("text", "is_old"),
    [
        (f"From feature level {LEVEL_MIN}, it", True),
        ("// needs feature level\n  // 4", True),
        ("if (welcome.getFeatureLevel() >= 5)", True),
        (f"From feature level {LEVEL_MIN + 1}, it", False),
        ('{"level": 5}', False),
    ],
)
def test_the_check_of_text_finds_words_and_comparisons(text, is_old):
    assert bool(old_levels_in(text)) == is_old
