"""A condition gives the answer that its writer means, or says that it has none."""

from itertools import combinations

import holdfast
import pytest
from holdfast._shared.documents.conditions import (
    AMBIGUOUS,
    CLEAR,
    INCOMPARABLE,
    MISSING,
    SIMILAR,
    condition_of,
)

YES, NO, UNORDERED = (True, CLEAR), (False, CLEAR), (False, INCOMPARABLE)
NEARLY = False, SIMILAR


@pytest.mark.parametrize(
    "ascending",
    [
        ["0.9", "1.2-alpha", "1.2-rc2", "1.2.0-rc10", "v1.2", "1.2.3-rc1", "1.2.3+7", "1.10", "2"],
        ["build9", "build10", "fw-1.2", "fw-1.10"],
        ["2025-12-31T23:00:00Z", "2026-01-02", "2026-01-02T00:00:01Z", "2026-10-01"],
    ],
)  # fmt: skip
def test_texts_have_the_order_of_their_kind(ascending):
    """Versions as in SemVer, and other texts with their digits as numbers."""
    for low, high in combinations(ascending, 2):
        assert condition_of(f'reported/v < "{high}"').judge(low) == YES, (low, high)
        assert condition_of(f'reported/v <= "{low}"').judge(high) == NO, (low, high)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "value", "verdict"),
    [
        ("<1.2", "1.1.9", YES), ("<1.2", "1.2.0", NO), ("<1.2", "1.2-rc1", YES), ("<1.2", "1.2.3-rc1", NO),
        ("<1.2", 1.15, YES), ("<1.2", 2, NO), ("<1.2.3", 1, YES), ("<0", "-3.5", YES), (">9", "10", YES),
        ("<1.2", "1.10", (False, AMBIGUOUS)), ('<"1.2"', "1.10", NO), ("<21.25", "21.5", (True, AMBIGUOUS)),
        ("<1.10", 1.9, (False, AMBIGUOUS)), ("<1.2.3", 1.1, UNORDERED), ('<"1.2"', 1.1, UNORDERED),
        ("<1.2", "unknown", UNORDERED), ("<1.2", "", UNORDERED), ("<1.2", True, UNORDERED),
        ("<1.2", [1], UNORDERED), ("<1.2", {"a": 1}, UNORDERED), ("<1.2", "1" * 5000, UNORDERED),
        ("<beta", "1.2", UNORDERED), ("<1.2", None, (False, MISSING)), ("!=1", None, (False, MISSING)),
        ("=null", None, YES), ("=null", [], NO), ("!=null", 0, YES), ("!=null", None, NO),
        ("=1", 1.0, YES), ("=1", True, NO), ("=true", 1, NO), ("=true", "true", YES), ("==1.10", "1.10", YES),
        ("=1.1", "1.10", NO), ('="1"', 2, NO), ("=007", "007", YES), ("=007", 8, NO), ("!=eco", "off", YES),
        ("=9007199254740993", 9007199254740992, NO), ('= "a b"', "a b", YES), ("=[1]", [True], NO),
        ("=[1,2]", [1, 2.0], YES), ("=a", ["a"], UNORDERED), ("!=a", ["a"], UNORDERED),
        (" has a", ["b", "a"], YES), (" has 1", [True], NO), (" has a", "a", UNORDERED),
        (" in [1.10, true]", "1.10", YES), (" in [1, null]", None, YES), (" in [1]", True, NO),
        (" in []", 1, NO), ("=null", "null", NO),
        ("=1.2", "1.2.0", NEARLY), ("=1.2.0", "v1.2", NEARLY), ("!=1.2", "1.2.0", (True, SIMILAR)),
        ("=1.2", "1.2-rc1", NO), ('="1"', 1, NEARLY), ("=007", 7, NEARLY), ('="true"', True, NEARLY),
        ("=eco", "ECO ", NEARLY), ("=é", "e\u0301", NEARLY), (' in ["1.2"]', 1.2, NEARLY),
        ('="1.*"', "1.3", NEARLY), ("=1.x", "1.3", NEARLY), ("=%co", "eco", NEARLY), ("=1.x", "2.1", NO),
        ('="a*"', "a*", YES), ("=none", "none", YES), ("<1.2.3", 1.0, YES), ('<"1.2"', 2.0, NO),
    ],
)  # fmt: skip
def test_verdicts(condition, value, verdict):
    """Each pair of types has a stated answer."""
    assert condition_of("reported/v" + condition).judge(value) == verdict


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("firmware<1.2", "reported/firmware"), ("state.reported.net.mtu=1", "reported/net/mtu"),
        ("reported=1", "reported/firmware"), ("reported/leds[0]=1", "leds/0"), ("reported/a", "PATH"),
        ("reported/a=", "one value"), ("reported/a=1 and reported/b=2", "by itself"), ("", "PATH"),
        ('reported/a="x" or reported/b="y"', "by itself"), ("reported/a=1.*", "patterns"),
        ("reported/a='x'", "double quotes"), ("reported/a=>1", "one value"), ("reported/a=True", "true"),
        ("reported/a<null", "order"), ("reported/a in 1", "array"), ("reported/a<1e999", "JSON"),
        ("reported/a=" + "[" * 1000, "JSON"), ("reported/a=" + "x" * 1024, "at most 1024"),
        ("reported/net.mtu=1", "reported/net/mtu"), ("tags.site='oslo'", "labels/site"),
        ("shadow.reported.a>1", "as reported/a"), ("reported/a:>1", "as reported/a"),
        ("reported/a~=1", "as reported/a"), ("reported/'a'=1", "as reported/a"), ("reported/a=NULL", "null"),
        ("reported/a=TRUE", "true"), ("reported/a=\u201ceco\u201d", "double quotes"),
        ("reported/a=1 OR reported/a=2", "PATH in"), ("reported/a IS NULL", "=null"),
        ("eq(attributes/a,1)", "PATH"), ("reported//a=1", "as reported/a"),
        ("site=oslo", "labels/site"),
    ],
    ids=lambda text: text[:20],
)  # fmt: skip
def test_other_syntax_is_refused_with_advice(text, advice):
    """It would otherwise match nobody, without a word."""
    with pytest.raises(holdfast.InvalidError, match=advice) as refused:
        condition_of(text)
    assert refused.value.field == "where"


def test_any_name_can_be_written():
    """In double quotes, and with the escapes of a JSON Pointer."""
    assert condition_of('"reported/a <b>/c~1d" >= 1').paths == (("reported", "a <b>", "c/d"),)


@pytest.mark.parametrize(
    ("reported", "sign", "desired", "verdict"),
    [
        (1, "=", 1.0, YES), (1, "!=", 1.0, NO), (1, "!=", 2, YES), (1, "=", True, NO), (2.1, "=", 2.01, NO),
        (21.299999, "=", 21.3, YES), (21.29, "=", 21.3, NO), ("e\u0301", "=", "\u00e9", YES),
        ({"a": 1, "b": 2}, "=", {"a": 1}, YES), ({"a": 1}, "=", {"a": 1, "b": 2}, NO), ([], "=", {}, YES),
        ("1", "=", 1, NEARLY), ("ECO", "!=", "eco", (True, SIMILAR)),
        ([1], "!=", 1, UNORDERED), (1, "!=", {"a": 1}, UNORDERED),
        (None, "!=", 1, (False, MISSING)), (1, "!=", None, (False, MISSING)),
        (None, "=", None, (False, MISSING)),
        (9, "<", 10.5, YES), (2, "<=", 2.0, YES), ("1.9", "<", "1.10", YES), ("1.2", "<", "v1.2.0", NO),
        ("fw9", "<", "fw10", YES), (2, "<", "2.1", YES), ("-5", "<", 3, YES), (2.0, "<", "2.1", YES),
        (1.1, "<", "1.9", UNORDERED), ("unknown", "<", "1.2", UNORDERED), (False, "<", True, UNORDERED),
        ([1], "<", [2], UNORDERED), ("a", "<", "b" * 200, UNORDERED),
        ([1, 21.299999], "has", 21.3, YES), ([1], "has", True, NO), ("ab", "has", "a", UNORDERED),
        (1, "in", [2, 1.0], YES), (1, "in", [[1], 2], NO), ("Eco", "in", ["eco"], NEARLY),
        ("a", "in", "ab", UNORDERED), (21.299999, "<", 21.3, NO), (21.300001, "<=", 21.2, NO),
    ],
)  # fmt: skip
def test_two_fields_are_compared_alike_on_either_side(reported, sign, desired, verdict):
    assert condition_of(f"reported/v {sign} desired/v").judge(reported, desired) == verdict
    if mirrored := {"=": "=", "!=": "!=", "<": ">", "<=": ">="}.get(sign):
        assert condition_of(f"desired/v{mirrored}reported/v").judge(desired, reported) == verdict


def test_an_object_does_not_equal_a_part_of_it_within_one_section():
    condition = condition_of("desired/a=desired/b")
    assert condition.judge({"x": 1}, {"x": 1, "y": 2}) == condition.judge({"x": 1, "y": 2}, {"x": 1}) == NO


@pytest.mark.parametrize(("operand", "text"), [('"desired/a"', "desired/a"), ("lamps/a", "lamps/a")])
def test_a_quoted_path_and_a_word_without_a_section_are_text(operand, text):
    assert condition_of(f"reported/a={operand}").judge(text) == YES


@pytest.mark.parametrize(
    "operand",
    [
        "desired/a.b",
        "desired/",
        "connection/speed",
        "desired/a or labels/b",
        "desired.a",
        "Desired/a",
        "properties.desired.a",
    ],
)
def test_a_malformed_second_path_is_not_taken_for_text(operand):
    with pytest.raises(holdfast.InvalidError, match="If you mean text"):
        condition_of(f"reported/a!={operand}")
