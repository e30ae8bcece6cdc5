"""Arguments of wrong types are refused, never converted."""

import asyncio
import collections
import decimal
import enum
import math

import holdfast
import pytest
from holdfast import Compare, InvalidError, InvalidTypeError, Step
from holdfast._shared.protocol.argument_types import octets, real, text, whole
from holdfast.testing import FakeClient

from tests.unit.holdfast.scripted_node import ScriptedCluster


class Colour(enum.Enum):
    RED = "red"


class Name(str):
    __slots__ = ()


NO_TEXT = [80, True, 1.5, None, [1], {"a": 1}, Colour.RED, {1}, object(), decimal.Decimal(1)]


@pytest.mark.parametrize(
    ("given", "stored"),
    [("ä", "ä".encode()), (b"x", b"x"), (bytearray(b"x"), b"x"), (memoryview(b"x"), b"x"), (Name("x"), b"x")],
)
def test_text_and_bytes_are_accepted(given, stored):
    """str as UTF-8, and every bytes-like type."""
    assert octets(given, "value") == stored


@pytest.mark.parametrize("given", NO_TEXT, ids=lambda given: type(given).__name__)
def test_other_types_than_text_and_bytes_are_refused(given):
    """The number 80 is not converted to 80 NUL bytes."""
    with pytest.raises(InvalidTypeError, match="str or bytes, not ") as caught:
        octets(given, "value")
    assert isinstance(caught.value, TypeError)
    assert caught.value.field == "value"


@pytest.mark.parametrize(
    ("given", "advice"), [(80, r"str\(80\)"), ({"a": 1}, "json.dumps"), (Colour.RED, r"Colour\.RED\.value")]
)
def test_the_error_names_the_correct_code(given, advice):
    """The programmer can correct the call without searching."""
    with pytest.raises(InvalidTypeError, match=advice):
        octets(given, "value")


def test_half_a_character_is_refused_with_its_position():
    """Lone surrogates come from file names that are no UTF-8. Bytes are advised only where they are taken."""
    for check, advice in ((octets, r"os\.fsencode"), (text, "valid text")):
        with pytest.raises(InvalidError, match=f"position 1 .*{advice}"):
            check("a\udc80", "key")


@pytest.mark.parametrize("given", ["5", True, 5.0, None, b"5", math.nan])
def test_integer_arguments_reject_text_bools_and_floats(given):
    """Not text, not a bool, not a float that happens to be whole."""
    with pytest.raises(InvalidTypeError, match="a whole number"):
        whole(given, "revision")


@pytest.mark.parametrize("given", ["5", True, None, 1j])
def test_number_arguments_reject_text_and_bools(given):
    """Nor a bool."""
    with pytest.raises(InvalidTypeError, match="a number"):
        real(given, "ttl")


@pytest.mark.parametrize("given", [math.nan, math.inf, -math.inf, 10**400])
def test_a_number_is_finite(given):
    """Neither NaN nor infinity is a time."""
    with pytest.raises(InvalidError, match="finite"):
        real(given, "ttl")


def test_decimals_and_fractions_are_accepted_as_numbers():
    """Decimals and fractions of seconds were always possible."""
    assert real(decimal.Decimal("1.5"), "ttl") == 1.5
    with pytest.raises(InvalidTypeError):
        text(5, "name")


# A way to call the client -> which arguments it refuses.
WRONG_CALLS = {
    "put": lambda c: c.put("k", 80),
    "put a bool": lambda c: c.put("k", True),
    "put a key": lambda c: c.put(7, "v"),
    "get": lambda c: c.get(7),
    "get a level": lambda c: c.get("k", level="ANY"),
    "get a bool as level": lambda c: c.get("k", level=True),
    "get a bound": lambda c: c.get("k", bound_ms="5"),
    "get a timeout": lambda c: c.get("k", timeout_s="5"),
    "get a timeout that is no number": lambda c: c.get("k", timeout_s=math.nan),
    "get_many": lambda c: c.get_many(["k", 7]),
    "get_many of one text": lambda c: c.get_many("abc"),
    "put_many": lambda c: c.put_many([("k", 80)]),
    "put_many of a dict": lambda c: c.put_many({"k": 80}),
    "put_many of text": lambda c: c.put_many(["ab"]),
    "compare_and_set": lambda c: c.compare_and_set("k", 0, 80),
    "compare_and_set a revision": lambda c: c.compare_and_set("k", "0", "v"),
    "if_revision": lambda c: c.put("k", "v", if_revision=1.0),
    "if_absent": lambda c: c.put("k", "v", if_absent="no"),
    "delete": lambda c: c.delete("k", if_revision=-1),
    "increment": lambda c: c.increment("k", "1"),
    "increment by a bool": lambda c: c.increment("k", True),
    "ttl": lambda c: c.put("k", "v", ttl="60"),
    "ttl nan": lambda c: c.put("k", "v", ttl=math.nan),
    "ttl_ms": lambda c: c.touch("k", ttl_ms=1500.0),
    "scan a limit": lambda c: c.scan_page(limit="10"),
    "scan a prefix": lambda c: c.scan_page(prefix=7),
    "scan a bound": lambda c: c.scan_page(start=0),
    "delete_range": lambda c: c.delete_range(start=["a"]),
    "txn of a step": lambda c: c.txn(then=Step.get("k")),
    "txn of a compare among steps": lambda c: c.txn(then=[Compare.exists("k")]),
}


async def refused(client, way):
    with pytest.raises(InvalidError):
        await way(client)


@pytest.mark.parametrize("way", WRONG_CALLS.values(), ids=WRONG_CALLS)
def test_every_method_of_the_fake_refuses_wrong_arguments(way):
    """A program's own tests find what the cluster's client would refuse."""
    asyncio.run(refused(FakeClient(), way))


def test_a_call_with_invalid_arguments_sends_nothing():
    """Not even the good part of many."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            for way in WRONG_CALLS.values():
                await refused(client, way)
            for token in (80, "text", None):
                with pytest.raises(InvalidTypeError):
                    client.merge_token(token)
            with pytest.raises(InvalidTypeError):
                client.watch(from_=[(2, 7, b"", b"")])
            return sum(len(frame.operations) for frame in cluster.nodes[0].frames)

    assert asyncio.run(run()) == 0


@pytest.mark.parametrize(
    "make",
    [
        lambda: Step.put("k", 80),
        lambda: Step.put(80, "v"),
        lambda: Step.delete("k", if_revision="1"),
        lambda: Step.increment("k", 1.5),
        lambda: Compare.revision("k", "1"),
        lambda: Compare.exists(5),
    ],
)
def test_parts_of_transactions_are_checked_where_they_are_made(make):
    """So that the traceback names the line at fault."""
    with pytest.raises(InvalidTypeError):
        make()


def test_pairs_may_be_anything_that_holds_two_things_in_order():
    """Rows of a database cursor, lists of JSON, and a mapping of any kind."""

    async def run():
        async with FakeClient() as client:
            await client.put_many([["a1", "1"], ("b1", "2")])
            await client.put_many({"d1": "on"})
            await client.put_many(collections.OrderedDict(e1="off"))
            return [(item.key, item.value) async for item in client.scan()]

    assert asyncio.run(run()) == [(b"a1", b"1"), (b"b1", b"2"), (b"d1", b"on"), (b"e1", b"off")]


@pytest.mark.parametrize("pair", ["ab", ("a", "b", "c"), ("a",), {"a", "b"}, {"a": 1, "b": 2}, 5])
def test_an_item_that_is_not_a_pair_is_refused_with_its_position(pair):
    """Text of two letters is no key with a value."""

    async def run():
        await FakeClient().put_many([("k", "v"), pair])

    with pytest.raises(InvalidError, match="position 1"):
        asyncio.run(run())
