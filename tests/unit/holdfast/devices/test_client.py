"""`client.devices` on the fake, which runs the code of the nodes."""

from decimal import Decimal
from functools import reduce

import holdfast
import pytest
from holdfast.testing import FakeBlockingClient


@pytest.fixture
def client():
    with FakeBlockingClient(now_ms=1000) as fake:
        yield fake


def nested(levels):
    return reduce(lambda inner, _: {"a": inner}, range(levels), 1)


def test_each_field_has_its_revision_and_time(client):
    """Setting the same value again changes neither."""
    first = client.devices.update("d", {"a": 1, "n": {"x/y": 2}})
    client.advance(50)
    second = client.devices.update("d", {"a": 1, "b": 2})
    assert client.devices.update("d", {"b": 2}) == second
    assert client.devices.get("d").desired.stamps == {
        "/a": (first, 1000),
        "/n/x~1y": (first, 1000),
        "/b": (second, 1050),
    }


def test_the_delta_compares_as_json_does(client):
    """21 is 21.0, but 1 is not true."""
    client.devices.update(
        "d", {"t": 21.0, "on": [True], "n": {"a": 1, "b": 2}}, reported={"t": 21, "on": [1], "n": {"a": 1}}
    )
    assert client.devices.get("d").delta == {"on": [True], "n": {"b": 2}}


@pytest.mark.parametrize(
    ("patch", "field"),
    [
        ([1], "reported"),
        ('{"a": 1}', "reported"),
        (nested(33), "reported" + "/a" * 32),
        ({"a": "x" * 65_536}, "reported"),
        (dict.fromkeys(map(str, range(1001))), "reported"),
        (dict.fromkeys(map(str, range(1000)), 1), "reported"),
        ({"a": [{"b": float("nan")}]}, "reported/a/0/b"),
        ({"a\x1b": b"x"}, "reported/a\\x1b"),
        ({1: 1}, "reported/1"),
        ({"a": "\ud800"}, "reported/a"),
        ({"a": 10**5000}, "reported/a"),
    ],
)
def test_a_bad_patch_names_its_path_and_changes_no_section(client, patch, field):
    """The document already has one field, at the deepest level."""
    client.devices.update("d", reported=nested(32))
    before = client.devices.get("d")
    with pytest.raises(holdfast.InvalidError) as refused:
        client.devices.update("d", {"good": 1}, reported=patch)
    assert (refused.value.field, client.devices.get("d")) == (field, before)


def test_if_revision_ignores_changes_to_other_sections(client):
    """A report does not disturb an operator."""
    first = client.devices.update("d", {"a": 1}, if_revision=0)
    client.devices.sync("d", reported={"a": 1})
    second = client.devices.update("d", {"a": 2}, if_revision=first)
    with pytest.raises(holdfast.ConditionFailedError) as refused:
        client.devices.delete("d", if_revision=first)
    assert refused.value.revision == second


@pytest.mark.slow
def test_a_long_absence_gets_a_patch_until_the_limit(client):
    """And the device's return frees the memory."""
    devices = client.devices
    devices.update("d", {}, replace=True)
    point = devices.sync("d").point
    for number in range(1000):
        devices.update("d", {"a": number})
    assert not devices.sync("d", point).full
    devices.update("d", {"a": None, "b": 1})
    found = devices.sync("d", point)
    assert (found.full, found.applied_to({"a": 1})) == (True, {"b": 1})
    client.advance(61_000)
    devices.sync("d", found.point)
    assert len(client.get("d").value) < 100


def test_forgotten_deletions_give_the_whole_section(client):
    """So does the point of another device."""
    client.devices.update("d", {f"{n:030}": 1 for n in range(900)})
    point = client.devices.sync("d").point
    client.devices.update("d", {"a": 1}, replace=True)
    assert client.devices.sync("d", point).full
    client.devices.update("f", {"a": 1})
    assert client.devices.sync("d", client.devices.sync("f").point).full


@pytest.mark.slow
def test_list_filters_over_many_pages(client):
    """It skips keys that are no documents, and no call overwrites one."""
    client.put("d-plain", "x")
    for n in range(2100):
        client.devices.update(
            f"d{n}", {"a": 1}, labels={"odd": str(n % 2)}, reported={"a": 1} if n > 5 else None
        )
    assert len(list(client.devices.list("d"))) == 2100
    assert [each.name for each in client.devices.list(labels={"odd": "1"}, differs=True)] == [
        "d1",
        "d3",
        "d5",
    ]
    client.advance(40_000)
    client.devices.sync("d200")
    assert len(list(client.devices.list("d200", silent_for=5))) == 10
    with pytest.raises(holdfast.RefusedError, match="WRONG_TYPE"):
        client.devices.sync("d-plain")


def test_a_watch_outlasts_a_timeout_and_a_deletion(client):
    """Reports do not show in it."""
    with client.devices.watch("d", client.devices.sync("d").point) as watch:
        client.devices.sync("d", reported={"r": 1})
        with pytest.raises(TimeoutError):
            watch.next(0.01)
        client.fail_next("devices.update", holdfast.Outcome.UNKNOWN, happened=True)
        with pytest.raises(holdfast.UnknownOutcomeError):
            client.devices.update("d", {"a": 1})
        assert watch.next().patch == {"a": 1}
        client.devices.delete("d")
        assert watch.next().missing
    assert watch.next() is None


@pytest.mark.parametrize(
    ("patch", "field"), [({"n": {"x": 4}}, "n/x"), ({"typo": 1}, "typo"), ({"n": None}, "n")]
)
def test_a_schema_refuses_a_setting_with_its_path(client, patch, field):
    """Reports are facts, and are stored."""
    inner = {"properties": {"x": {"maximum": 3}}}
    rules = {"properties": {"n": {"$ref": "#/$defs/n"}}, "required": ["n"], "additionalProperties": False}
    client.devices.set_schema({**rules, "$defs": {"n": inner}})
    client.devices.update("d", {"n": {"x": 3}}, reported=patch)
    with pytest.raises(holdfast.InvalidError) as refused:
        client.devices.update("d", patch)
    assert refused.value.field == f"desired/{field}"


DOUBLING = {"$defs": {"30": {}} | {str(n): {"allOf": [{"$ref": f"#/$defs/{n + 1}"}] * 2} for n in range(30)}}


@pytest.mark.slow
@pytest.mark.parametrize(
    "rules",
    [
        {"type": "int"},
        {"properties": {"a": {"maximun": 1}}},
        {"$ref": "#"},
        {"$ref": "other.json"},
        {"pattern": r"(a)\1"},
        DOUBLING,
        {"format": "ipv-4"},
        {"$reff": "#/$defs/a"},
        {"dependencies": {"a": {"requierd": ["b"]}}},
        {"$schema": "http://json-schema.org/draft-04/schema#", "const": 1},
        {"$schema": "http://json-schema.org/draft-07/schema#", "unevaluatedProperties": False},
        {"$schema": "http://json-schema.org/draft-07/schema#", "$ref": "#/x-a", "x-a": {}, "maximum": 1},
    ],
)
def test_a_schema_that_is_wrong_or_slow_is_refused(client, rules):
    """It would run on the event loop of every node."""
    with pytest.raises(holdfast.InvalidError, match="schema"):
        client.devices.set_schema(rules)
    assert client.devices.get_schema() is None


def test_a_name_of_digits_stays_as_it_is_in_a_path(client):
    """It is no index."""
    client.devices.set_schema({"additionalProperties": {"items": {"maximum": 1}}})
    with pytest.raises(holdfast.InvalidError, match="desired/007/1:"):
        client.devices.update("d", {"007": [1, 2]})


def test_a_stored_schema_keeps_working_although_it_would_be_refused_today(client):
    """An earlier release may have accepted it."""
    client.put(b"\xffschema", '{"properties": {"a": {"format": "int32", "maximum": 1}}}')
    client.devices.update("d", {"a": 1})
    with pytest.raises(holdfast.InvalidError, match="desired/a"):
        client.devices.update("d", {"a": 2})


def test_desired_can_be_read_alone(client):
    assert client.devices.get_desired("d") is None
    done = client.devices.update("d", {"a": 1}, reported={"b": 2})
    found = client.devices.get_desired("d")
    assert (found, found.revision, found.version, found.row_version) == ({"a": 1}, done, 1, None)
    assert not client.devices.sync("d", found.point)


def test_a_row_replaces_desired_unless_it_is_older(client):
    devices = client.devices
    devices.update("d", {"a": 1}, row_version=0)
    assert devices.get("d").row_version == 0
    assert not devices.update("d", {"b": 2}, row_version=2).superseded
    late = devices.update("d", {"c": 3}, row_version=1)
    assert (late.superseded, late.changed) == (True, {})
    assert (devices.get_desired("d"), devices.get_desired("d").row_version) == ({"b": 2}, 2)


@pytest.mark.parametrize(
    "given", [{"row_version": -1}, {"row_version": "1x"}, {"desired": None}, {"reported": {"a": "b"}}]
)
def test_a_bad_row_is_not_sent(client, given):
    with pytest.raises(holdfast.InvalidError, match="row_version"):
        client.devices.update("d", **{"desired": {}, "row_version": 1} | given)


def test_a_missing_document_clears_settings_only_if_it_was_deleted(client):
    client.devices.update("deleted", {"a": 1})
    client.devices.delete("deleted")
    for name, left in {"unknown": {"a": 1}, "deleted": {}}.items():
        with client.devices.watch(name) as watch:
            changes = watch.next(10)
        assert (changes.missing, changes.applied_to({"a": 1})) == (True, left)


@pytest.mark.parametrize("version", ["1200", "1200.0", 1200.0, Decimal("1200.00")])
def test_a_row_is_taken_as_a_driver_returns_it(client, version):
    client.devices.update("d", {"a": Decimal("1.50"), "b": [Decimal(2**70)]}, row_version=version)

    assert repr(dict(found := client.devices.get_desired("d"))) == repr({"a": 1.5, "b": [2**70]})
    assert found.row_version == 1200


@pytest.mark.parametrize(
    "version", [True, 1.5, 2.0**53, "-1", "", Decimal("NaN"), Decimal("1e999999"), 2**64]
)
def test_a_row_version_that_is_not_surely_that_integer_is_refused(client, version):
    with pytest.raises(holdfast.InvalidError, match="row_version"):
        client.devices.update("d", {}, row_version=version)


def test_the_labels_of_a_row_have_its_version(client):
    client.devices.update("d", {"a": 1}, labels={"site": "oslo", "ring": "1"}, row_version=1)
    client.devices.update("d", {"a": 3}, labels={"site": "rome"}, row_version=3)
    client.devices.update("d", {"a": 2}, labels={"site": "late"}, row_version=2)
    client.devices.update("d", {"a": 4}, row_version=4)

    assert client.devices.get("d").labels == {"site": "rome"}


@pytest.mark.parametrize("paths", [[], [""], "/", "desired/a", "leds/0", [1], ["x" * 2000]])
def test_a_reset_of_no_field_is_refused(client, paths):
    with pytest.raises(holdfast.ConditionFailedError, match="no document"):
        client.devices.reset("d", "leds")
    client.devices.update("d", {"leds": [1]})

    with pytest.raises(holdfast.InvalidError, match="paths"):
        client.devices.reset("d", paths)


@pytest.mark.parametrize("digits", ["12345678901234567.89", "0.10000000000000001", "1e-400"])
def test_a_decimal_that_would_be_rounded_is_refused(client, digits):
    with pytest.raises(holdfast.InvalidError, match="would be rounded") as refused:
        client.devices.update("d", {"a": [Decimal(digits)]})
    assert (refused.value.field, client.devices.get("d")) == ("desired/a/0", None)


def test_an_error_about_an_unexpected_field_quotes_no_other(client):
    client.devices.update("d", {"a": 1, "secret": 2})
    client.devices.set_schema(
        {"anyOf": [{"additionalProperties": False, "properties": {"z": {}}}, {"maxProperties": 1}]}
    )
    with pytest.raises(holdfast.InvalidError, match="'a' was unexpected") as refused:
        client.devices.update("d", {"a": 3})
    assert "secret" not in refused.value.message
