"""A schema cannot hold up a node, and each of its keywords counts or is refused."""

import asyncio
import json
import re
from functools import reduce

import pytest
from holdfast import InvalidError
from holdfast._shared.documents import schema

from tests.waiting import waiting_until

DRAFT_4 = {"$schema": "http://json-schema.org/draft-04/schema#"}
DRAFT_7 = {"$schema": "http://json-schema.org/draft-07/schema#"}
HEAVY_NAMES = {"patternProperties": {rf"\p{{L}}{{{n}}}": {} for n in range(30, 70)}}


async def pause():
    await asyncio.sleep(0)


def accepted(rules):
    asyncio.run(schema.check_new(text := json.dumps(rules, separators=(",", ":")), pause))
    return text


def of_a(rules):
    return {"properties": {"a": rules}}


def names(count):
    return {"properties": {f"n{n}": {"pattern": rf"^a[\p{{L}} ]{{1,{30 + n}}}b$"} for n in range(count)}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rules", "cause"),
    [
        (of_a({"type": "int"}), 'a/type: "int" is not a type: write one of string, integer'),
        (of_a({"maximun": 1}), "write maximum"),
        (of_a({"required": True}), "list of names"),
        (of_a({"maximum": 1, "exclusiveMaximum": True}), "draft-04"),
        (of_a({"items": [{}]}), "prefixItems"),
        (of_a({"type": "string", "maximum": 1}), "no effect on the type string"),
        (of_a({"then": {}}), "without if"),
        (of_a({"minContains": 1}), "without contains"),
        (of_a({"additionalItems": False}), "unless `items` is a list"),
        (of_a({"contentEncoding": "base64"}), "never checked"),
        (of_a(DRAFT_4), "differs from the draft"),
        (of_a({"$ref": "#/x-a"}) | {"x-a": {"maximun": 1}}, "x-a/maximun"),
        (of_a({"$ref": "other.json#/a"}), "nothing is fetched"),
        (of_a({"$ref": "#/$defs/b"}), "has no part"),
        (of_a({"$ref": "#"}), "recur"),
        ({"id": "urn:a"}, "$id"),
        ({"$schema": "http://json-schema.org/draft-03/schema#"}, "is not draft 4"),
        (of_a({"pattern": "(?=a)"}), "lookaround"),
        (of_a({"pattern": "[a"}), "syntax"),
        (of_a({"pattern": r"^\p{L}[\p{L} ]{0,999}$"}), "larger than 10 MiB"),
        (of_a({"pattern": "(?i)" + r"\p{Any}" * 40}), "write both cases"),
        (of_a({"pattern": "." * 20_000}), "too long to compile"),
        (names(25), "pass 64 MiB"),
        (HEAVY_NAMES, "pass 24 MiB"),
        ({"required": [2**80 + n for n in range(500)]}, "numbers beyond 1e18"),
        (of_a("string"), """properties: 'a' is "string", but must be a schema"""),
        (of_a({"format": "ip"}), "ipv4"),
        (reduce(lambda x, _: {"allOf": [x], "unevaluatedProperties": False}, range(15), {}), "unevaluated"),
    ],
)
def test_a_refusal_names_its_cause(rules, cause):
    """The standard would ignore many of these, and the library explains few."""
    with pytest.raises(InvalidError, match=re.escape(cause)):
        accepted(rules)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rules", "good", "bad", "cause"),
    [
        (DRAFT_4 | {"id": "urn:a"} | of_a({"maximum": 1, "exclusiveMaximum": True}), 0, 1, "maximum of 1"),
        (DRAFT_7 | of_a({"contentEncoding": "base64"}), "YQ==", "?", "base64"),
        (of_a({"dependencies": {"b": ["c"]}}), {}, {"b": 1}, "required"),
        (
            {"$schema": "http://json-schema.org/schema#"} | of_a({"prefixItems": [{"maximum": 1}]}),
            [1],
            [2],
            "maximum",
        ),
        (
            of_a({"pattern": "^(" + "|".join(f"Region/City{n}" for n in range(500)) + ")$"}),
            "Region/City7",
            "a",
            "desired/a",
        ),
        ({"allOf": [names(5), of_a({"maximum": 1})]}, 1, 2, "maximum"),
        (of_a({"format": "ipv4"}), "10.0.0.1", "10.0.0", "ipv4"),
        (of_a({"pattern": "^a+$"}), 5, "b", 'desired/a: "b" does not match "^a+$"'),
        (of_a({"not": {"pattern": "^a"}}), "b", "a", "not allowed"),
        (of_a({"propertyNames": {"pattern": "^a"}}), {"a": 1}, {"b": 1}, "does not match"),
        (of_a({"anyOf": [{"type": "null"}, {"maximum": 3}]}), 3, 4, "desired/a: 4 is greater"),
        (of_a({"default": {"$ref": "a"}, "type": "integer"}), 1, "1", "integer"),
    ],
)
def test_a_keyword_that_is_accepted_counts(rules, good, bad, cause):
    """The error of an anyOf is that of the closest choice."""
    schema.check(text := accepted(rules), {"a": good})
    with pytest.raises(InvalidError, match=re.escape(cause)):
        schema.check(text, {"a": bad})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rules", "value"),
    [
        ({"items": {"allOf": [{"minimum": 0}] * 2000}}, [1] * 9000),
        ({"items": {"anyOf": [{"const": n} for n in range(2000)]}}, [1999] * 9000),
        ({"items": {"enum": [[n] for n in range(5000)]}}, [[4999]] * 9000),
        ({"allOf": [{"uniqueItems": True}] * 2000}, list(range(9000))),
        ({"uniqueItems": True}, [2**80 + n for n in range(2400)]),
        ({"items": {"enum": [n + 0.5 for n in range(6000)]}}, [5999.5] * 400),
        ({"items": {"not": {"enum": list(range(9000))}}}, [1e300] * 10),
        ({"pattern": "a[ab]{2000}c"}, "ab" * 20_000),
    ],
    ids=["allOf", "anyOf", "enum", "uniqueItems", "equal hashes", "doubles", "huge numbers", "pattern"],
)
def test_a_check_that_could_take_long_is_refused_with_its_path(rules, value):
    """The same value is accepted in another field."""
    schema.check(text := accepted(of_a(rules)), {"b": value})
    with pytest.raises(InvalidError, match="desired/a: would take too long"):
        schema.check(text, {"a": value})


def test_large_but_ordinary_settings_are_checked():
    """The bound is a worst case, and must leave room for them."""
    rules = {
        "zones": {"items": {"enum": [f"Region/City{n}" for n in range(2000)]}, "uniqueItems": True},
        "levels": {"items": {"type": "integer", "minimum": 0, "maximum": 9}},
        "key": {"pattern": "^[A-Za-z0-9+/=]{0,20000}$"},
    }
    settings = {
        "zones": [f"Region/City{n}" for n in range(1000)],
        "levels": [1] * 10_000,
        "key": "a" * 20_000,
    }
    schema.check(accepted({"properties": rules}), settings)


def test_closed_objects_may_be_nested():
    """`unevaluatedProperties` at each level does not multiply the work."""
    rules = reduce(lambda inner, _: of_a(inner) | {"unevaluatedProperties": False}, range(14), {"maximum": 1})
    schema.check(accepted(rules), reduce(lambda inner, _: {"a": inner}, range(14), 1))


@pytest.mark.slow
def test_a_stored_schema_is_compiled_between_other_work():
    """An earlier release accepted more patterns than this one."""
    text = json.dumps(names(8))

    async def count_passes():
        preparing, passes = asyncio.ensure_future(schema.prepare(text, pause)), 0
        async with waiting_until("the schema is prepared"):
            while not preparing.done():
                passes += 1
                await asyncio.sleep(0)
        return passes

    assert asyncio.run(count_passes()) > 8
    with pytest.raises(InvalidError, match="desired/n7"):
        schema.check(text, {"n7": "1"})


@pytest.mark.slow
def test_a_stored_schema_that_cannot_be_compiled_in_short_steps_must_be_replaced():
    """The library compiles all patternProperties in one call."""
    with pytest.raises(InvalidError, match=r"pass 96 MiB.*holdfast device schema"):
        schema.check(json.dumps(HEAVY_NAMES), {"a": 1})


def test_a_costly_check_makes_the_next_ones_wait_for_their_turn():
    """Many small requests would otherwise be checked in one pass of a node's loop."""
    text, slow = accepted(of_a({"items": {"allOf": [{"minimum": 0}] * 1000}})), []
    for count in (100, 1):
        schema.check(text, {"a": [1] * count})
        slow.append(schema.is_slow(text))
    assert slow == [True, False]
