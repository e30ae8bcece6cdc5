"""Each format gives the same kind of entries, however its file is laid out."""

from __future__ import annotations

import gzip
import json
import tarfile

import pytest
from holdfast_cli.files import json_rows
from holdfast_cli.files.devices.entries import Entry
from holdfast_cli.files.devices.formats import PAGE, Formats

from tests.unit.holdfast_cli.files.devices.reading import read

STATE = {"desired": {"light": {"level": 80}, "leds": [1, 2]}, "reported": {"timestamp": 5}}
METADATA = {
    "desired": {"light": {"level": {"timestamp": 100}}, "leds": [{"timestamp": 200}, {"timestamp": 200}]},
    "reported": {"timestamp": {"timestamp": 300}},
}
SHADOW = {"state": STATE | {"delta": STATE["desired"]}, "metadata": METADATA, "version": 12, "timestamp": 400}
INDEXED = STATE | {"metadata": METADATA, "hasDelta": True, "version": 12}
TIMES = {"desired": {"/light/level": 100_000, "/leds": 200_000}, "reported": {"/timestamp": 300_000}}
THING = {"thingName": "lamp-17", "thingId": "4a1b", "shadow": json.dumps(INDEXED)}
PROPERTIES = {
    "desired": {
        "fan": {"speed": 3},
        "$metadata": {"fan": {"speed": {"$lastUpdated": "1970-01-01T00:00:07.1234567Z"}}},
        "$version": 4,
    },
    "reported": {"fw": "1.10", "$metadata": {"fw": {"$lastUpdated": "0001-01-01T00:00:00"}}, "$version": 9},
}


@pytest.fixture
def saved(tmp_path):
    def save(content, name="lamp-17.json"):
        text = content if isinstance(content, str | bytes) else json.dumps(content, indent=2)
        (file := tmp_path / name).parent.mkdir(exist_ok=True)
        file.write_bytes(text.encode() if isinstance(text, str) else text)
        return file

    return save


@pytest.mark.parametrize(
    "content",
    [
        SHADOW,
        gzip.compress(json.dumps(SHADOW).encode()),
        json.dumps(SHADOW).encode("utf-16"),
        {"previous": {"state": {"desired": {"old": 1}}, "version": 11}, "current": SHADOW, "timestamp": 400},
        {"topic": "$aws/things/lamp-17/shadow/update/documents", "payload": {"current": SHADOW}},
        [SHADOW | {"thingName": "lamp-17"}],
        [{"thingName": "lamp-17", "shadow": SHADOW}],
        {"lamp-17": SHADOW},
        {"things": [THING]},
        {"devices": [THING]},
        [{"nextToken": "a]b", "things": [THING]}, {"things": [], "nextToken": None}],
    ],
)
def test_every_form_of_a_shadow_gives_its_values_version_and_times(saved, content):
    """The delta and the previous document are no part of it."""
    expected = Entry("AWS shadow", "lamp-17", STATE["desired"], STATE["reported"], None, 12, TIMES)

    entries, mistakes, remarks = read(saved(content))

    assert (entries, mistakes) == ([expected], "")
    assert remarks == ["a shadow without thingName is named after its file"] * ("lamp" not in str(content))


def test_a_named_shadow_becomes_a_device_of_its_own(saved, tmp_path):
    """In the index, by its field, and in a folder beside the classic one."""
    saved(
        {"things": [THING | {"thingName": "a", "shadow": json.dumps({"name": {"net": INDEXED}})}]}, "1.json"
    )
    saved(SHADOW | {"thingName": "b", "shadowName": "net"}, "2.json")
    saved(SHADOW, "c.json")
    saved(SHADOW, "c/net.json")
    saved("# notes", "README.md")

    entries, mistakes, remarks = read(tmp_path)

    assert ([each.name for each in entries], mistakes) == (["a/net", "b/net", "c/net", "c"], "")
    assert any(each.startswith("left out: files") for each in remarks)


def test_a_shadow_in_an_inner_folder_is_not_named_by_a_guess(saved, tmp_path):
    """It may be a thing or a named shadow."""
    saved(SHADOW, "lamp-17/config.json")

    assert "or a named shadow" in read(tmp_path)[1]


@pytest.mark.parametrize("name", ["lamp-17 (1).json", "lamp-17 - Copy.json", "a4%3Acf.json"])
def test_a_copy_of_a_file_does_not_become_a_device(saved, tmp_path, name):
    """Nor does a name that was escaped for the file system."""
    saved(SHADOW, name)

    assert "no thing can be called" in read(tmp_path)[1]


def test_a_broken_link_in_a_folder_is_a_mistake(saved, tmp_path):
    """Its device would be missing."""
    saved(SHADOW)
    (tmp_path / "fan.json").symlink_to("gone.json")

    assert "fan.json: No such file" in read(tmp_path)[1]


def test_the_state_of_a_hub_gives_devices_and_modules_without_what_they_reported(saved):
    """`az iot hub state export` leaves that out."""
    twin = {"properties": {"desired": {"level": 3}}, "tags": {"site": "oslo"}}
    identity = {"status": "disabled", "authentication": {"symmetricKey": {"primaryKey": "SECRET"}}}
    fan = {"identity": identity, "twin": twin, "modules": {"log": {"identity": identity, "twin": twin}}}

    entries, mistakes, remarks = read(saved({"arm": {"resources": [1]}, "devices": {"fan": fan}}))

    assert mistakes == ""
    assert [(each.name, each.desired, each.reported, each.labels) for each in entries] == [
        (name, {"level": 3}, None, {"site": "oslo"}) for name in ("fan", "fan/log")
    ]
    assert {"left out: arm", "the twin comes without its reported properties"} < {*remarks}
    assert any(each.startswith("disabled") for each in remarks)


@pytest.mark.parametrize(
    "twin",
    [
        {"deviceId": "fan", "etag": "A", "x509Thumbprint": {"primaryThumbprint": "SECRET"}, "version": 7},
        {"id": "fan", "status": "enabled", "authentication": {"symmetricKey": {"primaryKey": "SECRET"}}},
    ],
)
def test_a_twin_gives_its_properties_and_tags_but_no_keys(saved, twin):
    """The highest of its versions is kept."""
    tags = {"$etag": "1", "site": {"floor": 1, "name": "oslo"}}
    entries, _, remarks = read(saved(twin | {"tags": tags, "properties": PROPERTIES}))

    labels, times = (
        {"site/floor": "1", "site/name": "oslo"},
        {"desired": {"/fan/speed": 7123}, "reported": {}},
    )
    assert entries == [Entry("Azure twin", "fan", {"fan": {"speed": 3}}, {"fw": "1.10"}, labels, 9, times)]
    assert len(remarks) == 1
    assert "SECRET" not in remarks[0]


def test_the_features_of_a_thing_become_objects_in_both_sections(saved):
    """From a page of a search."""
    lamp = {"definition": ["a:b:1"], "properties": {"on": False}, "desiredProperties": {"on": True}}
    thing = {
        "thingId": "org:a b",
        "policyId": "org:p",
        "attributes": {"ok": True},
        "features": {"lamp": lamp},
    }

    entries, _, remarks = read(saved({"items": [thing | {"_revision": 3}], "nextPageOffset": -1}))

    desired, reported = {"lamp": {"on": True}}, {"lamp": {"on": False}}
    assert entries == [Entry("Ditto thing", "org:a b", desired, reported, {"ok": "true"}, 3)]
    assert remarks == ["left out: policyId", "left out: definition"]


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("", "it is empty"),
        ({"code": 404, "message": "No shadow exists"}, "line 1: this is an error message"),
        ({"state": {"level": 80}, "version": 3}, "update/delta is not a whole shadow"),
        ({"topic": "$aws/things/a/shadow/update/accepted", **SHADOW}, "has no whole shadow"),
        (json.dumps([SHADOW, SHADOW]), "line 1, entry 2: the shadow does not name its thing"),
        ([SHADOW, THING], "line 2: the shadow does not name its thing"),
        ({"things": [SHADOW]}, "line 3: the shadow does not name its thing"),
        (f"{json.dumps(SHADOW)}\n{json.dumps(THING)}", "line 2: the first shadow"),
        (SHADOW | {"thingName": None}, "the shadow does not name its thing"),
        ('{"state": {},}', "a comma too many"),
        ('{"state": {"a": 1 "b": 2}}', "a comma or a closing bracket is missing"),
        ('{"state": {a: 1, "b": 2}}', "a name in double quotes is missing"),
        ('{"state": {"a": eco, "b": 2}}', "text lacks its double quotes"),
        (r'{"state": {"a": "C:\data", "b": 2}}', "a backslash in text"),
        ('// saved by hand\n{"state": {}}', "JSON has no comments"),
        (f"{json.dumps(THING)}\n]\n", "the array has no beginning"),
        (tarfile.TarInfo("shadows/lamp.json").tobuf(), "a tar archive: unpack it"),
        ({"brightness": 80}, 'the fields ["brightness"] is not a device'),
        ({"thingName": "a", "document": SHADOW}, "is not a device"),
        ({"state": {"desired": [1]}}, "desired must be a JSON object"),
        ('{"state": {"desired": {"a": 1, "a": 2}}}', 'the field "a" twice'),
        ({"things": [THING | {"shadow": '{"desired":'}]}, 'line 3: the shadow of "lamp-17" is not JSON'),
        ({"id": "a", "eTag": "A", "importMode": "delete"}, "an import deletes nothing"),
        ({"deviceId": "a", "level": 80}, "query with select *"),
        (b'{"thingName": "caf\xe9"}', "line 1: 0xE9"),
        ({"things": [THING], "nextToken": "more"}, "the export is cut off"),
        ({"things": [THING], "NextToken": "more"}, "the export is cut off"),
        ({"items": [{"thingId": "a:b"}], "cursor": "more"}, "the export is cut off"),
        ({"thingName": "a", "shadow": '{"version": %s}' % ("9" * 5000)}, "is not JSON"),
        ({"deviceId": "a", "desired": {"net": "@{mtu=9}", "$metadata": "@{net=}"}}, "-Depth"),
        (SHADOW | {"metadata": {"desired": {"leds": "@{timestamp=1}"}}}, "-Depth"),
        ('{"thingName": "café'.encode()[:-1], "cut off"),
        ('{"a":' * 200_000, "too many levels"),
    ],
    ids=lambda each: str(each)[:30],
)
def test_an_incomplete_device_is_refused_with_file_and_cause(saved, content, cause):
    """Nothing is guessed."""
    mistakes = read(saved(content))[1]

    assert "lamp-17.json: " in mistakes
    assert cause in mistakes


@pytest.mark.parametrize("indent", [None, 1])
def test_json_is_read_in_any_pieces_and_any_cut_is_noticed(indent):
    """Also inside a page, between its rows and in its last fields."""
    row = {"thingId": 'a:"]}ä', "_revision": -1.5e3}
    text = json.dumps({"cursor": "x", "items": [row, row], "more": None}, indent=indent)

    def values(*pieces):
        found = json_rows.across_lines(pieces, decoder=Formats(print).decoder, page=PAGE)
        return [each[1] for each in found]

    for at in range(1, len(text)):
        assert values(text[:at], text[at:]) == [row, row, {"cursor": "x", "items": None, "more": None}]
        assert "cut off" in values(text[:at])[-1]


def test_a_number_that_loses_digits_is_refused(saved):
    """Whole numbers keep all of theirs."""
    entries, mistakes, _ = read(saved('{"state":{"desired":{"b":9007199254740993}}}'))
    assert (entries[0].desired, mistakes) == ({"b": 9007199254740993}, "")

    _, mistakes, _ = read(saved('{"state":{"desired":{"a":0.12345678901234567890}}}'))
    assert "0.12345678901234567890 would be rounded" in mistakes


@pytest.mark.parametrize(
    "text",
    [
        (
            "device,desired/net/mtu,desired/level,reported/on,reported/fw:text,labels/site,Remarks\n"
            "007,\uff11\uff1400,2.15E+01,true,1.10,1,new\n"
        ),
        (
            "\ufeffsep=;\r\nLampen;;\r\n\r\nDevice ID;properties.desired.net.mtu;desired.level;reported.on;"
            'reported.fw;tags.site;primaryKey\r\n="007";1\xa0400;21,5;WAHR;="1.10";1;SECRET\r\n;;;;;;\r\n'
        ),
        (
            'labels\tthingName\tdesired\treported\n{"site": 1}\t007\t{"net": {"mtu": 1400}, "level": 21.5}'
            '\t{"on": true, "fw": "1.10"}\n'
        ),
    ],
)
def test_a_table_gives_the_same_values_in_any_country(saved, text):
    """Names and labels stay text."""
    desired, reported = {"net": {"mtu": 1400}, "level": 21.5}, {"on": True, "fw": "1.10"}

    assert read(saved(text))[:2] == ([Entry("row", "007", desired, reported, {"site": "1"})], "")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("device,mode\na,eco\n", 'line 1: the column "mode" names no section'),
        ("device,desired/a,desird/b\n", 'the column "desird/b" names no section'),
        ("device;desired/a\na;1.234\n", 'line 2: column "desired/a": the sign in 1.234'),
        ('device,desired/a\na,"1,234"\n', "--decimal"),
        ("device,desired/a\na,1.10\n", "1.10 would become 1.1"),
        ("device,desired/a\n3.52E+14,1\n", "has rounded"),
        ("device,desired/a\na,#N/A\n", "is a spreadsheet error"),
        ("device;desired/a\na;#WERT!\n", "is a spreadsheet error"),
        ("device;desired/a\na;#¡DIV/0!\n", "is a spreadsheet error"),
        ("device;desired/a\na;#NV\n", "is a spreadsheet error"),
        ("device,desired/a\na,=B1*2\n", "is a formula"),
        ("device,desired/a", "cut off"),
        ("device,desired/a,desired.a\n", "mean the same"),
        ("device,desired/a,desired/a/b\na,1,2\n", "the same field, or one above it"),
        ("device,desired/a\na,21,5\n", "more cells"),
        ("device,desired/a,desired/b\na,1,2\nb,1", "line 3: the file ends inside this row"),
        ('device,desired/a\na,"x\nb,y\n', "line 2: a quote opens here"),
        ("device,desired/a\nTotal,5\n", "totals"),
        ("device,desired/a\n,kg\n", "line 2: the row names no device"),
        ("device,version\na,1.2\n", "not a document version"),
        ("key,value\na,1\n", "a column called device"),
    ],
)
def test_an_ambiguous_or_invalid_table_is_refused(saved, text, cause):
    """The message names the place and what decides."""
    assert cause in read(saved(text))[1]


def test_options_decide_what_a_table_leaves_open(saved):
    """A second header changes the order of the columns."""
    file = saved("device;level;fw:number\na;1.234;1,10\nfw:number;device;level\n2;b;3\n")

    entries = read(file, decimal="comma", others="desired")[0]

    assert [each.desired for each in entries] == [{"level": 1234, "fw": 1.1}, {"fw": 2, "level": 3}]
