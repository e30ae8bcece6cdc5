"""The HTML report."""

from __future__ import annotations

import re
from html.parser import HTMLParser
from typing import Any
from xml.etree import ElementTree as ET

import pytest
from holdfast_chaos.history.record import Type
from holdfast_chaos.record_check import check_record
from holdfast_chaos.reporting.report import page
from holdfast_chaos.runner import RunOptions, header_of

from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended

DEMANDS = {"settings": {"demands": {"operations_min": 1}}, "nemeses": ("kill-one",)}


class Tags(HTMLParser):
    """Collects all tags, and checks that they are closed in order."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.seen: list[tuple[str, dict[str, str | None]]] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.seen.append((tag, dict(attrs)))
        if tag not in {"meta", "link", "img", "br"}:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.seen.append((tag, dict(attrs)))

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag


def faulty() -> Script:
    script = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 3), revision=2)
    for at, phase in ((4, "begin"), (5, "proof"), (8, "healed")):
        script.note("fault", {"id": 1, "name": "kill-one", "phase": phase, "minority": True}, at=at)
    script.put("b2", at=(5, 6), revision=3)
    for node in (1, 2):
        script.note("digest", {"digest": "d"}, at=8.5, node=node, group=7, applied_index=3)
    return script.note("leader", {"term": 1}, at=1, node=2, group=7)


def drawn(script: Script, **header: Any) -> str:
    record = script.record(**{**DEMANDS, **header})
    return page(record, check_record(record))


def test_a_page_needs_no_other_file():
    """No script and no link. Every tag is closed, and every drawing is valid XML."""
    text = drawn(faulty().get("a", at=(9, 10), revision=1))
    tags = Tags()
    tags.feed(text)

    assert not tags.open
    assert {tag for tag, _ in tags.seen}.isdisjoint({"script", "link", "img", "iframe"})
    assert "http" not in text
    for svg in re.findall(r"<svg.*?</svg>", text, re.DOTALL):
        ET.fromstring(svg)


def test_a_violation_is_drawn():
    """With its operations as text below."""
    text = drawn(faulty().get("a", at=(9, 10), revision=1))

    assert 'class="verdict invalid"' in text
    assert "linearizability, linearizable" in text
    assert "put b2 → ok @3" in text
    assert "get → a @1" in text
    assert "get k LINEARIZABLE -&gt; ok a @1" in text


def test_a_valid_page_shows_faults_and_leaders():
    """And no findings."""
    text = drawn(faulty().get("b2", at=(9, 10), revision=3))

    assert "Findings" not in text
    assert "kill-one, 0.00 to 0.01 s" in text
    assert "node 2 led group 7 in term 1" in text
    assert "What each fault cost" in text


def test_the_page_has_the_command():
    """Escaped."""
    assert "run --x &lt;1&gt;" in drawn(faulty(), command="run --x <1>")


@pytest.mark.parametrize("value", ["<script>alert(1)</script>", '"><img src=x>', "]]>&amp;"])
def test_values_of_clients_are_escaped(value):
    """They cannot change the page."""
    script = faulty().put(value, at=(11, 12), revision=4).get("b", at=(13, 14), revision=2)
    tags = Tags()
    tags.feed(drawn(script))

    assert {tag for tag, _ in tags.seen}.isdisjoint({"script", "img"})


def test_outcomes_are_counted_by_reason():
    """So an unexpected reason is visible."""
    text = drawn(faulty().refused("put", "z", at=(20, 21), error="KeyError"))

    assert "<td>put</td><td>failed</td><td>KeyError</td>" in text


def test_an_empty_record_has_a_page():
    """Its verdict is void."""
    assert 'class="verdict void"' in drawn(Script())


def test_an_unmet_condition_is_no_failure_unless_its_outcome_is_unknown():
    script = faulty().refused("put", "y", at=(20, 21), expect="absent", error="CONDITION_FAILED")
    script.op("put", "z", at=(22, 23), told=Type.INFO, expect="absent", error="CONDITION_FAILED")
    text = drawn(script)

    assert "<td>put</td><td>condition not met</td><td></td>" in text
    assert "<td>put</td><td>unknown</td><td>CONDITION_FAILED</td>" in text
    assert "<td>fail" not in text


def test_the_page_has_plain_words_for_the_keys_of_record_and_verdict():
    text = drawn(faulty(), settings=header_of(RunOptions(), ()).settings)

    assert not re.findall(r"hands|proofs|overtaken|has_end|demands|rate_min", text)
    assert "operations in flight per client (--in-flight)</td><td><code>3<" in text
    assert "Each key behaves as if it had a single copy." in text


def test_a_fault_is_shown_with_its_observed_effect():
    script = Script().put("a", at=(0, 1), revision=1)
    for at, phase in ((4, "begin"), (5, "proof"), (8, "healed")):
        script.note("fault", {"id": 1, "name": "kill-one", "phase": phase, "text": "cut 1>2"}, at=at)

    assert "<td>cut 1&gt;2</td>" in drawn(script)


@pytest.mark.parametrize(("asked_s", "said"), [(20, "25 s, longer than --time 20, because"), (25, "25 s.")])
def test_a_load_that_exceeds_its_time_is_explained(asked_s, said):
    script = faulty().note("load-end", at=25_000).note("end", at=27_000)
    text = drawn(script, settings={"seconds": asked_s})

    assert f"The load ran for {said}" in text
    assert "Final reads and checks took 2 s." in text
