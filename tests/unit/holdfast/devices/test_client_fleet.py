"""Finding, counting and watching a fleet, on the fake."""

from unittest import mock

import holdfast
import pytest
from holdfast._shared.device_prefixes import PLAIN
from holdfast._shared.device_values import record_in
from holdfast._shared.documents import listing, methods
from holdfast.devices._fake import FakeDevices
from holdfast.testing import FakeBlockingClient

FIRMWARE = {"a": "1.1", "b": "1.1", "c": "1.10", "d": 1, "e": 1.0, "f": True, "g": ["1.1"], "h": None}


@pytest.fixture
def client():
    with FakeBlockingClient() as fake:
        for name, value in FIRMWARE.items():
            fake.devices.update(name, {"on": True}, reported={"firmware": value}, labels={"site": "oslo"})
        yield fake


def test_a_listing_reports_devices_whose_conditions_cannot_be_evaluated(client, caplog):
    """Through `on_doubt`, or else in the log. Not those that another condition excludes."""
    doubts = []
    found = client.devices.list(where="reported/firmware < 1.2", on_doubt=doubts.append)
    assert [each.name for each in found] == ["a", "b", "d", "e"]
    assert [(each.kind, each.count, each.device) for each in doubts] == [
        ("missing", 1, "h"), ("incomparable", 2, "f"), ("ambiguous", 1, "c"),
    ]  # fmt: skip
    assert not [*client.devices.list(where=["reported/firmware<1.2", "delta/on=false"])]
    assert not caplog.text
    assert not [*client.devices.list("f", where="reported/firmware<1.2")]
    assert "reported/firmware is incomparable on 1 device" in caplog.text


def test_a_page_goes_on_while_it_is_empty_and_has_time(client, monkeypatch):
    """Scans of one key stand for shards without a match."""
    monkeypatch.setattr(listing, "SCAN_KEYS", 1)
    monkeypatch.setattr(listing, "PAGE_SCANS", 2)
    monkeypatch.setitem(methods.UNARY, "Find", find := mock.AsyncMock(wraps=listing.find))
    client.devices.update("z", {"on": False})

    assert [each.name for each in client.devices.list(where="desired/on=false")] == ["z"]
    assert find.call_count == 1


def test_a_misspelled_field_that_matches_no_device_is_reported(client, caplog):
    """While some devices match, it is usual that others lack the field."""
    assert [*client.devices.list("", where="reported/firmware!=null")]
    assert not caplog.text
    assert not [*client.devices.list(where="reported/firmwre<1.2")]
    assert "reported/firmwre is missing on 8 devices" in caplog.text


def test_a_pattern_that_matches_no_device_is_reported(client, caplog):
    """In the prefix or a label."""
    assert not [*client.devices.list("a*")]
    assert not client.devices.count(labels={"site": "os*"})
    assert caplog.text.count("is not a pattern") == 2


@pytest.mark.slow
def test_a_page_fits_a_response_however_its_documents_grow(client, monkeypatch):
    """With its fields, a document of 10 KB can have 500 KB. gRPC's clients take 4 MiB."""
    sizes, call = [], FakeDevices.call

    async def measured(*arguments):
        sizes.append((response := await call(*arguments)).ByteSize())
        return response

    monkeypatch.setattr(FakeDevices, "call", measured)
    for name in (names := [f"n{number:02}" for number in range(12)]):
        client.devices.update(name, {"x" * 500: dict.fromkeys(map(str, range(1000)), 1)})
    assert [each.name for each in client.devices.list("n", stamps=True)] == names
    assert max(sizes) < 4 << 20


def test_each_value_has_one_group(client):
    """1 is 1.0, but not true. A value that is too long is in the total only."""
    client.devices.update("i", reported={"firmware": "x" * 300})
    found = client.devices.count(by="reported/firmware")
    assert repr(found.groups) == repr([("1.1", 2), (1, 2), ("1.10", 1), (["1.1"], 1), (None, 1), (True, 1)])
    assert (found.total, found.doubts[0].device) == (9, "i")
    both = client.devices.count(by=["labels/site", "desired/on"], differs=True)
    assert both.groups == [(("oslo", True), 8)]


@pytest.mark.slow
def test_pages_add_up(client, monkeypatch):
    """A slow node answers with a part after each scan, and large documents end a scan early."""
    monkeypatch.setattr(FakeDevices, "elapsed_ms", 1000)
    for number in range(250):
        client.devices.update(f"n{number}", {"odd": number % 2, "text": "x" * 9000})
    found = client.devices.count("n", by="desired/odd", where="desired/odd>=0")
    assert (found.total, found.groups) == (250, [(0, 125), (1, 125)])
    assert len([*client.devices.list("n", where="desired/odd=1")]) == 125


@pytest.mark.slow
def test_too_many_groups_are_refused(client):
    """A part of them would pass for all."""
    for number in range(1001):
        client.devices.update(f"n{number}", {"serial": number})
    assert len(client.devices.count("n", by="desired/serial", where="desired/serial>0").groups) == 1000
    with pytest.raises(holdfast.InvalidError, match="more than 1000 different values"):
        client.devices.count("n", by="desired/serial")


@pytest.mark.parametrize(
    "given",
    [{"where": None}, {"where": {"a": 1}}, {"where": ["desired/a=1"] * 17}, {"by": ["desired/a"] * 5}],
)
def test_bad_arguments_are_refused(client, given):
    """None of them means all devices."""
    with pytest.raises(holdfast.InvalidError) as refused:
        client.devices.count(**given)
    assert refused.value.field in given


def test_the_watch_names_what_has_changed(client):
    """Contact, the same value and other keys are no changes."""
    devices = client.devices
    with devices.watch_fleet() as watch:
        devices.sync("a", reported={"firmware": "1.1"})
        client.advance(60_000)
        devices.sync("a")
        client.put("plain", "x")
        devices.set_schema({"type": "object"})
        devices.update("new", {"net": {"mtu": 1, "dns": 2}})
        devices.update("new", {"net": {"mtu": 1, "dns": None}}, labels={"a/b": "c"})
        devices.delete("new")
        changes = [watch.next(5) for _ in range(3)]
    assert [(each.device, each.created, each.deleted, each.fields) for each in changes] == [
        ("new", True, False, {"desired/net/mtu": 1, "desired/net/dns": 2}),
        ("new", False, False, {"desired/net/dns": None, "labels/a~1b": "c"}),
        ("new", False, True, {}),
    ]


def test_a_watch_resumes_after_each_single_change(client):
    """Also in the middle of a response. A point that is too old is an error."""
    with client.devices.watch_fleet() as watch:
        first = point = watch.point
    for name in "abc":
        client.devices.update(name, {"on": False})
    for name in "abc":
        with client.devices.watch_fleet(since=point) as watch:
            assert watch.next(5).device == name
        point = watch.point
    assert len(point) <= len(first) + 1
    client.compact()
    with pytest.raises(holdfast.HoldfastError, match="COMPACTED"):
        client.devices.watch_fleet(since=first)


def test_a_document_with_damaged_defaults_does_not_fail_a_listing(client):
    record = record_in(client.get("a").value)
    record.inheritance.inherited = "[1]"
    client.put("a", PLAIN + record.SerializeToString())

    assert [each.name for each in client.devices.list(stamps=True)] == list(FIRMWARE)[1:]
