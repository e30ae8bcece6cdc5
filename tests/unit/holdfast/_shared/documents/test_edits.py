"""Versions, sending again, late reports and imports, on the fake, which runs the code of the nodes."""

import holdfast
import pytest
from holdfast._shared.documents.store import BRIDGE_KEY, DELETED_PREFIX, SCHEMA_KEY
from holdfast.testing import FakeBlockingClient
from holdfast.v1 import devices_pb2 as pb

RESULT = pb.DevicesImportResponse


@pytest.fixture
def client():
    with FakeBlockingClient(now_ms=1_000_000) as fake:
        yield fake


def call(client, method, **fields):
    """As through stubs."""
    request = getattr(pb, f"Devices{method}Request")(device="d", **fields)
    return client.run(lambda inner: inner.devices._call(request, None))


def test_a_version_rises_with_changes_and_not_with_contact(client):
    """By one for all sections of a call."""
    devices = client.devices
    assert devices.update("d", {"a": 1}, labels={"b": "c"}, if_version=0).version == 1
    client.advance(60_000)
    assert devices.sync("d").version == devices.update("d", {"a": 1}).version == 1
    devices.sync("d", reported={"a": 1})
    with pytest.raises(holdfast.ConditionFailedError, match="has version 2, not 1") as refused:
        devices.update("d", {"a": 2}, if_version=1)
    assert (refused.value.field, refused.value.revision) == ("if_version", 2)
    with pytest.raises(holdfast.ConditionFailedError):
        call(client, "Delete", if_version=1)
    assert call(client, "Delete", if_version=2).version == 2


def test_a_deletion_leaves_no_key_in_a_namespace_without_a_bridge(client):
    """Programs that watch or scan it take each key for the name of a device."""
    client.devices.update("d", {"a": 1})
    client.devices.delete("d")
    assert [*client.scan()] == []


def test_a_version_goes_on_after_a_deletion(client):
    """Whichever call creates the next document. An import of the deleted one keeps its version."""
    devices = client.devices
    client.put(DELETED_PREFIX, b"")
    assert imported(client, "{}", 40)[1] == 40
    for version, create in (
        (40, lambda: imported(client, "{}", 40)),
        (41, lambda: imported(client, "{}", 7)),
        (42, lambda: devices.sync("d")),
        (43, lambda: devices.update("d", {"a": 1}, if_version=0)),
    ):
        assert devices.delete("d")
        assert (devices.get("d"), [*devices.list()], devices.count().total) == (None, [], 0)
        client.advance(48 * 3600_000 - 1)
        create()
        assert devices.get("d").version == version
    devices.delete("d")
    client.advance(48 * 3600_000)
    assert devices.sync("d").version == 44


def test_a_device_that_reports_a_value_in_place_of_an_object_has_drifted(client):
    """It has none of the inner fields."""
    client.devices.update("d", {"wifi": {"ssid": "a"}}, reported={"wifi": False})
    assert client.devices.update("d", {"wifi": {"ssid": "a"}}).resent == {"wifi": {"ssid": "a"}}


def test_a_value_is_sent_again_to_a_device_that_has_drifted(client):
    """Only that one, unless all are asked for."""
    devices, wanted = client.devices, {"lock": "open", "light": 1, "new": 1, "gone": None}
    devices.update("d", wanted)
    point = devices.sync("d", reported={"lock": "locked", "light": 1.0, "gone": 1}).point
    done = devices.update("d", wanted)
    assert (done.changed, done.resent) == ({}, {"lock": "open"})
    assert devices.sync("d", point).patch == {"lock": "open"}
    assert devices.update("d", wanted, resend=True).resent == devices.sync("d", point).patch == wanted


@pytest.mark.parametrize("path", ["wifi", "reported", "desired/other", "reported/wifi", "/desired/wifi"])
def test_only_what_is_given_can_be_replaced(client, path):
    """A wrong path would silently merge."""
    with pytest.raises(holdfast.InvalidError, match="such as desired/wifi"):
        client.devices.update("d", {"wifi": {}}, replace=[path])


def test_an_update_gives_the_documents_before_and_after(client):
    """As Get does."""
    client.devices.update("d", {"a": 1})
    before = call(client, "Get").document
    done = call(client, "Update", desired='{"a":2}', with_documents=True)
    assert (done.previous, done.current) == (before, call(client, "Get").document)


def test_the_late_attempt_of_a_report_that_changed_nothing_does_not_count(client):
    """The client sends only a request id."""
    for state, request_id in (("closed", "a"), ("closed", "b"), ("open", "c"), ("closed", "b")):
        call(client, "Sync", reported=f'{{"door":"{state}"}}', request_id=request_id)
    assert client.devices.get("d").reported == {"door": "open"}


def test_a_report_with_an_old_id_and_a_new_sequence_counts(client):
    """The device has restarted, and numbers its ids from the beginning."""
    for sequence, (state, request_id) in enumerate((("closed", "1"), ("open", "2"), ("closed", "1")), 1):
        call(client, "Sync", reported=f'{{"door":"{state}"}}', request_id=request_id, sequence=sequence)
    assert client.devices.get("d").reported == {"door": "closed"}


def test_a_double_agrees_with_its_first_15_digits(client):
    """As cJSON prints it."""
    client.devices.update("d", {"a": 0.1 + 0.2, "b": 0.30000000000001}, reported={"a": 0.3, "b": 0.3})
    assert [*client.devices.get("d").delta] == ["b"]


def test_the_sdk_writes_nothing_for_a_report_that_changes_nothing(client):
    """It marks its repeats."""
    client.devices.sync("d", reported={"a": 1})
    revision = client.get("d").revision
    client.devices.sync("d", reported={"a": 1})
    assert client.get("d").revision == revision


def test_a_sequence_refuses_late_reports_for_ten_minutes(client):
    """Also after a newer report that changed nothing."""
    devices = client.devices
    for sequence in (1, 3):
        devices.sync("d", reported={"door": "open"}, sequence=sequence)
    client.advance(599_000)
    with pytest.raises(holdfast.ConditionFailedError, match="sequence 2, and 3 is stored"):
        devices.sync("d", reported={"door": "closed"}, sequence=2)
    assert devices.get("d").reported == {"door": "open"}
    client.advance(1000)
    devices.sync("d", reported={"door": "closed"}, sequence=2)


def imported(client, desired, version=0, times=None, **more):
    fields = [{"path": path, "time_ms": time_ms} for path, time_ms in (times or {}).items()]
    document = {"desired": {"json": desired, "fields": fields}, "reported": {"json": '{"r":1}'}}
    found = call(client, "Import", document=document | {"version": version}, **more)
    return found.result, found.version


def test_an_import_keeps_version_and_times_and_is_not_heard(client):
    """A repeat gets the first answer."""
    text, times = (
        '{"a":1,"n":{"x":1,"y":2},"b":2,"c":3,"no":null}',
        {"/a": 5, "/n": 7, "/n/y": 6, "/c": 1 << 50},
    )
    assert imported(client, text, 41, times, dry_run=True) == (RESULT.RESULT_CREATED, 41)
    assert client.devices.get("d") is None
    for _ in range(2):
        assert imported(client, text, 41, times, request_id="x") == (RESULT.RESULT_CREATED, 41)
    found = client.devices.get("d")
    assert {path: stamp.time_ms for path, stamp in found.desired.stamps.items()} == {
        "/a": 5, "/n/x": 7, "/n/y": 6, "/b": 1_000_000, "/c": 1_000_000,
    }  # fmt: skip
    assert found.heard_ms is None
    assert client.devices.update("d", {"a": 2}).version == 42
    assert client.devices.sync("d", found.desired.point).patch == {"a": 2}


def test_an_import_overwrites_only_if_it_is_asked_to(client):
    """Then the device gets the difference, and the version does not fall."""
    imported(client, '{"a":1,"b":1}', 10)
    point = client.devices.sync("d").point
    assert imported(client, '{"b":1,"a":1}', overwrite=True) == (RESULT.RESULT_UNCHANGED, 10)
    assert imported(client, '{"a":2}', 20) == (RESULT.RESULT_KEPT, 10)
    assert imported(client, '{"a":2}', 3, {"": 9}, overwrite=True) == (RESULT.RESULT_REPLACED, 11)
    assert client.devices.sync("d", point).patch == {"a": 2, "b": None}


@pytest.mark.parametrize(
    ("given", "field"),
    [
        (('{"a":9}',), "desired/a"),
        (("[]",), "desired"),
        (("{}", 1 << 31), "version"),
        (("{}", 1, {"a": 1}), "desired"),
    ],
)
def test_a_bad_import_stores_nothing(client, given, field):
    """The schema holds for it too."""
    client.devices.set_schema({"properties": {"a": {"maximum": 1}}})
    with pytest.raises(holdfast.InvalidError) as refused:
        imported(client, *given)
    assert (refused.value.field, client.devices.get("d")) == (field, None)


@pytest.mark.parametrize("number", ["0.12345678901234567891", "9007199254740993.0", "1e-400", "1.2345e-322"])
def test_a_setting_that_a_double_would_round_is_refused_but_a_report_is_not(client, number):
    text = f'{{"a": {number}}}'
    for method, fields in (
        ("Update", {"desired": text}),
        ("Update", {"row": {"version": 1, "desired": text}}),
        ("Import", {"document": {"desired": {"json": text}}}),
    ):
        with pytest.raises(holdfast.InvalidError, match=r"desired/a: .* would be rounded"):
            call(client, method, **fields)
    call(client, "Sync", reported=text)


@pytest.mark.parametrize("number", ["0.10000000000000001", "21.299999237060547", "1.50000000000000000000"])
def test_a_double_may_be_printed_at_any_length(client, number):
    call(client, "Update", desired=f'{{"a": {number}, "b": "0.12345678901234567891"}}')
    assert client.devices.get_desired("d")["a"] == float(number)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *((SCHEMA_KEY, it) for it in (b"", b"x", b"[]", b'{"type":5}', b'{"a":"\xff"}', b'{"properties":1}')),
        (SCHEMA_KEY, b'{"$ref": "#"}'),
        (DELETED_PREFIX, b"x"),
        (DELETED_PREFIX + b"d", b"9999999999"),
        (BRIDGE_KEY, b"for ever and ever"),
    ],
)
def test_a_reserved_key_takes_no_junk(client, key, value):
    with pytest.raises(holdfast.InvalidError, match="is reserved for devices"):
        client.put(key, value)
    assert client.devices.update("d", {"a": 1}).version == 1


def test_a_put_destroys_no_document(client):
    client.devices.update("d", {"a": 1})
    with pytest.raises(holdfast.HoldfastError, match="holds a device's document"):
        client.put("d", "x")
    assert client.devices.get_desired("d") == {"a": 1}
