"""A condition gives the answer that its writer means, or says that it has none."""

from itertools import combinations

import holdfast
import pytest
from holdfast._shared.documents.conditions import AMBIGUOUS, CLEAR, INCOMPARABLE, MISSING, SIMILAR, Condition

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
        assert Condition(f'reported/v < "{high}"').judge(low) == YES, (low, high)
        assert Condition(f'reported/v <= "{low}"').judge(high) == NO, (low, high)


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
    assert Condition("reported/v" + condition).judge(value) == verdict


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
    ],
    ids=lambda text: text[:20],
)  # fmt: skip
def test_other_syntax_is_refused_with_advice(text, advice):
    """It would otherwise match nobody, without a word."""
    with pytest.raises(holdfast.InvalidError, match=advice) as refused:
        Condition(text)
    assert refused.value.field == "where"


def test_any_name_can_be_written():
    """In double quotes, and with the escapes of a JSON Pointer."""
    assert Condition('"reported/a <b>/c~1d" >= 1').path == ("reported", "a <b>", "c/d")
