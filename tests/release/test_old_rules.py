"""Logs of old releases are applied by the rules under which they were written.

A node replays its log when it starts. If a rule of the log's level were missing, acknowledged writes could
get another outcome. Each comparison of the feature level in holdfast_node.cache therefore has a log, with
the outcome that an old release computed for it. old_rules/record.py records the logs.
"""

import ast
import copy
import importlib
import json
from functools import cache, reduce
from pathlib import Path
from types import CodeType
from typing import NamedTuple

import holdfast_node.cache
import pytest
from holdfast_node import feature_levels
from holdfast_node.cache.state import State

from tests.release.old_rules.replay import outcome_of

CACHE = Path(holdfast_node.cache.__file__).parent
LOGS = Path(__file__).with_name("old_rules") / "logs"
OUTSIDE_APPLY = ("bounds", "sizes", "encoding.snapshot")
"""The modules that compare the levels of reads, estimate sizes, or choose the format of a snapshot."""

COMPARISONS = {
    "paged_delete": "operations:_selected_keys:ACCESS_LEVEL",
    "reserved_session": "runs:apply:IDEMPOTENCY_LEVEL",
    "put_many_check": "runs:_apply_columns:IDEMPOTENCY_LEVEL",
    "clock_jump": "state:State.apply:IDEMPOTENCY_LEVEL",
    "merged_deadlines": "handover:_shifts_ms:REAL_TIME_LEVEL",
    "trimmed_history": "keyspace.history:History.trim:REJOINED_LEVEL",
    "rejoined_history": "keyspace.history:History._forget:REJOINED_LEVEL",
    "promotion": "mirror.steps:_renumber:PROMOTED_REVISION_LEVEL",
    "write_after_removal": "queues.change_queue:ChangeQueue.add:MARKS_LEVEL",
    "merged_queues": "queues.change_queue:ChangeQueue.begin_at:MARKS_LEVEL",
    "dropped_queue": "queues.change_queue:QueuedKeyspace.record_dropped:MARKS_LEVEL",
    "touched_key": "queues.change_queue:QueuedKeyspace.record_touches:MARKS_LEVEL",
    "unchecked_increment": "queues.consuming:write:MARKS_LEVEL",
    "restarted_counter": "queues.consuming:_write_with_checks:MARKS_LEVEL",
    "repair_in_full_queue": "queues.consuming:_refusal:MARKS_LEVEL",
    "removal_after_write": "queues.consuming:_queue_by_meaning:MARKS_LEVEL",
    "refused_number": "queues.counting:_is_doubtful:REFUSED_COUNTS_LEVEL",
    "unchecked_insert": "queues.consuming:write:UNCACHED_ROWS_LEVEL",
    "uncached_condition": "queues.consuming:_write_with_checks:UNCACHED_ROWS_LEVEL",
    "bounded_counter": "queues.counting:prepared:UNCACHED_ROWS_LEVEL",
    "written_fields": "queues.change_queue:ChangeQueue.add:UNCACHED_ROWS_LEVEL",
    "uncached_device": "operations:write:RULES_LEVEL",
    "replaced_document": "documents:_protects:SAFE_DEFAULTS_LEVEL",
    "forgotten_version": "keyspace.tombstones:forget_version:SAFE_DEFAULTS_LEVEL",
}
"""The comparison that each log depends on, as module:function:bound."""


class Comparison(NamedTuple):
    """A comparison of the level in the source. `definition` is the function that contains it."""

    module: str
    function: str
    definition: ast.AST
    node: ast.Compare

    @property
    def name(self):
        bounds = [ast.unparse(each) for each in operands(self.node) if not is_level(each)]
        return ":".join((self.module, self.function, *bounds))


def operands(node):
    return [node.left, *node.comparators]


def last_name(node):
    return getattr(node, "id", "") or getattr(node, "attr", "")


def is_level(node):
    return last_name(node) == "level"


def is_named_level(node):
    return last_name(node).endswith("_LEVEL") and hasattr(feature_levels, last_name(node))


def definitions(parent, prefix=""):
    """Yields the statements of a module and of its classes, each with its qualified name."""
    for node in parent.body:
        if isinstance(node, ast.ClassDef):
            yield from definitions(node, f"{prefix}{node.name}.")
        else:
            yield prefix + getattr(node, "name", ""), node


@cache
def comparisons():
    """Returns every comparison in the code of `apply` that has the level, or a named level, as an operand."""
    found = []
    for path in CACHE.rglob("*.py"):
        module = ".".join(path.relative_to(CACHE).with_suffix("").parts)
        source = path.read_text()
        if module in OUTSIDE_APPLY or "level" not in source.lower():
            continue
        for function, definition in definitions(ast.parse(source)):
            for node in ast.walk(definition):
                compared = operands(node) if isinstance(node, ast.Compare) else ()
                if any(is_level(each) or is_named_level(each) for each in compared):
                    found.append(Comparison(module, function, definition, node))
    return found


def use_newest_rule(monkeypatch, comparison):
    """Makes this comparison, and no other, see the highest level."""
    definition, node = copy.deepcopy((comparison.definition, comparison.node))
    highest = ast.Constant(feature_levels.LEVEL_MAX)
    node.left, *node.comparators = [highest if is_level(each) else each for each in operands(node)]
    tree = ast.fix_missing_locations(ast.Module([definition], []))
    constants = compile(tree, comparison.name, "exec").co_consts
    (code,) = [each for each in constants if isinstance(each, CodeType) and each.co_name == definition.name]
    module = importlib.import_module(f"holdfast_node.cache.{comparison.module}")
    function = reduce(getattr, comparison.function.split("."), module)
    monkeypatch.setattr(function, "__code__", code)


def read_log(name):
    return json.loads((LOGS / f"{name}.json").read_text())


def through_snapshot(state):
    image, builder = state.freeze(), state.builder()
    for chunk in image.chunks():
        builder.feed(chunk)
    image.release()
    return State.restored(builder)


@pytest.mark.parametrize("name", COMPARISONS)
def test_an_old_log_has_the_outcome_that_its_release_computed(name):
    log = read_log(name)
    assert outcome_of(log) == log["outcome"], log["rule"]


@pytest.mark.parametrize("name", COMPARISONS)
def test_a_snapshot_in_the_middle_of_an_old_log_keeps_its_rules(name):
    log = read_log(name)
    assert outcome_of(log, after_step=through_snapshot) == log["outcome"], log["rule"]


@pytest.mark.parametrize("name", COMPARISONS)
def test_an_old_log_has_another_outcome_without_its_rule(name, monkeypatch):
    log = read_log(name)
    (comparison,) = [each for each in comparisons() if each.name == COMPARISONS[name]]
    use_newest_rule(monkeypatch, comparison)
    assert outcome_of(log) != log["outcome"], log["rule"]


def test_every_comparison_of_the_level_has_a_log():
    """If a comparison has only moved, change its name in COMPARISONS. A new one needs a new log."""
    assert sorted(each.name for each in comparisons()) == sorted(COMPARISONS.values())


def test_every_log_is_replayed():
    assert {path.stem for path in LOGS.iterdir()} == set(COMPARISONS)
