"""`holdfast device import` and `export`, over the fake."""

from __future__ import annotations

import json

import pytest
from holdfast.devices._fake import FakeDevices
from holdfast.errors import Reason, error
from holdfast_cli.bulk import pipeline
from holdfast_cli.devices import importing
from holdfast_cli.files.devices.staging import Staging

from tests.unit.holdfast_cli.console import Console
from tests.unit.holdfast_cli.files.devices.reading import read

SHADOW = {
    "thingName": "lamp",
    "state": {"desired": {"mode": "eco", "level": 80}, "reported": {"fw": "1.2", "gone": None}},
    "metadata": {"desired": {"mode": {"timestamp": 1000}, "level": {"timestamp": 2000}}},
    "version": 12,
}
VALUES = {
    "a/b~": 1.234, "t:text": "1.10", "blank ": " x", "formula": "=1+1", "word": "WAHR",
    "empty": "", "none": {},
    "list": [1, None, {"a": "\n"}], "big": 2**70, "small": 1e-07, "ünï": 'a,b;"c"\u2028', "on": False,
    "a\nb,c\nd,e\n": 1,
    "title": "device", "other title": "version", "colour": "#FF0000", "huge": 2**1023,
}  # fmt: skip


@pytest.fixture
def console():
    return Console()


def lines(*values):
    return "".join(json.dumps(each) + "\n" for each in values)


def count(console):
    return console.json("device", "list", "--count")["count"]


def test_an_imported_device_keeps_version_and_times_and_is_not_heard(console):
    """The command says what it has left out."""
    done = console.run("device", "import", "-", stdin=lines(SHADOW))

    assert "read 1 AWS shadow: 1 created" in done.stderr
    assert "left out: fields that are null (in standard input: line 1)" in done.stderr
    assert console.json("device", "show", "lamp")["heard_ms"] is None
    (exported,) = console.json("device", "export")
    assert (exported["version"], exported["reported"]) == (12, {"fw": "1.2"})
    assert exported["times"]["desired"] == {"/mode": 1_000_000, "/level": 2_000_000}


def test_a_device_that_exists_is_replaced_only_when_asked(console):
    """So an import can be repeated, and a dry run tells what it would do."""

    def outcomes(*options):
        done = console.json("device", "import", "-", *options, stdin=lines(SHADOW))
        return [name for name in ("created", "replaced", "unchanged", "kept") if done[name]]

    assert (outcomes("--dry-run"), count(console)) == (["created"], 0)
    assert (outcomes(), outcomes()) == (["created"], ["unchanged"])
    console.run("device", "set", "lamp", "mode=off")
    assert (outcomes(), outcomes("--overwrite", "--dry-run")) == (["kept"], ["replaced"])
    assert console.json("device", "show", "lamp")["desired"]["mode"] == "off"
    assert outcomes("--overwrite") == ["replaced"]
    assert console.json("device", "show", "lamp")["desired"]["mode"] == "eco"


@pytest.mark.parametrize(
    ("second", "cause"),
    [
        (lines(SHADOW), '"lamp" is given twice: first in standard input: line 1'),
        (lines(SHADOW)[:-20], "cut off"),
        (lines({"device": "b", "desired": {"level": 120}}), "desired/level: 120 is greater"),
        (lines({"device": "b", "reported": {"log": "x" * 70_000}}), "reported: has 70010 bytes"),
        (lines({"device": "b", "reported": {"t": float("nan")}}), "reported/t: must be a finite number"),
        (lines({"device": "b", "reported": {"t": "\ud800"}}), "half a character"),
        (lines({"device": "b", "labels": {"a": 1}}), "labels/a"),
        (lines({"device": "b" * 6000, "desired": {}}), "6000 bytes"),
        (lines({"device": 17, "desired": {}}), "a name that is text"),
        (lines({"device": "b", "desired": {}, "inheritance": {"unset": "/a"}}), "inheritance: is not as"),
        (lines({"device": "b", "desired": {}, "namespace_groups": [{}]}), "namespace_groups is not as"),
        (lines({"device": "b", "desired": {}, "version": 2**31}), "version must be"),
    ],
    ids=lambda each: each[:30],
)
def test_one_bad_device_means_that_none_is_imported(console, second, cause):
    """The error is a refusal that names the place."""
    console.run("device", "schema", "--file", "-", stdin='{"properties": {"level": {"maximum": 100}}}')

    done = console.run("device", "import", "-", stdin=lines(SHADOW) + second)

    assert (done.exit_code, count(console)) == (3, 0)
    assert "standard input: line 2: " in done.stderr
    assert cause in done.stderr


def test_a_missing_right_shows_before_the_first_write(console):
    """Even if it would concern only one of the devices."""
    console.fake.fail_next("devices.update", error(Reason.PERMISSION_DENIED, "may not"))

    done = console.run("device", "import", "-", stdin=lines(SHADOW, SHADOW | {"thingName": "pump"}))

    assert (done.exit_code, count(console)) == (3, 0)
    assert "may not" in done.stderr


@pytest.mark.parametrize(
    "text",
    ["device,labels/site\nlamp,oslo\n", lines({"deviceId": "lamp", "tags": {"site": "oslo"}})],
)
def test_an_overwrite_leaves_the_sections_that_the_file_does_not_have(console, text):
    """Labels do not cost a fleet its settings, and shadows do not cost it its labels."""
    console.run("device", "import", "-", stdin=lines(SHADOW))

    assert console.json("device", "import", "-", "--overwrite", stdin=text)["replaced"] == 1
    assert console.json("device", "import", "-", "--overwrite", stdin=lines(SHADOW))["unchanged"] == 1
    console.run("device", "import", "-", "--overwrite", stdin=lines({"thingName": "lamp", "state": {}}))
    (lamp,) = console.json("device", "export")
    assert (lamp["desired"], lamp["labels"]) == ({}, {"site": "oslo"})


def test_an_import_stops_at_a_failure_of_the_cluster_and_can_go_on(console, monkeypatch):
    """It says how far it came."""
    monkeypatch.setattr(importing, "PAGE_DEVICES", 2)
    monkeypatch.setattr(pipeline, "PAGES_MAX", 1)
    fleet = lines(*(SHADOW | {"thingName": f"lamp-{number}"} for number in range(9)))
    requests = Staging.__iter__

    def fill_up(staging):
        console.fake.fail_next("devices.update", error(Reason.OUT_OF_SPACE, "the namespace is full"))
        return requests(staging)

    with monkeypatch.context() as patch:
        patch.setattr(Staging, "__iter__", fill_up)
        done = console.run("device", "import", "-", stdin=fleet)

    assert done.exit_code == 1
    assert 'line 1: device "lamp-0"' in done.stderr
    assert "Stopped after 1 of 9 devices" in done.stderr
    assert console.json("device", "import", "-", stdin=fleet)["created"] == 8


@pytest.mark.slow
@pytest.mark.parametrize("name", ["fleet.gz", "fleet.jsonl"])
@pytest.mark.parametrize("form", ["holdfast", "csv", "aws", "azure", "ditto"])
def test_an_export_is_imported_as_it_was(console, form, name, tmp_path):
    """Also values and names that look like something else. Our own format keeps the times too."""
    labels = {"a/b": "007", "c": "", "d": '"x"'}
    inheritance = {"groups": {"g": {"/a~1b~0": 1.234}}, "fallbacks": {"/f/on": False}, "unset": ["/led"]}
    fleet = [
        {
            "device": device,
            "version": 5,
            "desired": {"f": VALUES, "holdfast": {"a": 1}, **VALUES},
            "reported": {"f": {"a": 1}},
            "labels": labels,
        }
        | {"times": {"desired": {"/f/on": 1234}}, "inheritance": inheritance}
        for device in ("Total", "007", ' a,"b"', "device")
    ]
    assert console.run("device", "import", "-", stdin=json.dumps(fleet)).exit_code == 0
    file, other = str(tmp_path / name), Console()

    assert console.json("device", "export", file, "--format", form) == {"devices": 4}
    done = other.run("device", "import", file)

    assert done.exit_code == 0, done.stderr
    before, after = (each.json("device", "export") for each in (console, other))
    assert [each["inheritance"] for each in after] == [inheritance] * 4
    for each in () if form == "holdfast" else before + after:
        del each["times"]
    assert json.dumps(after, sort_keys=True) == json.dumps(before, sort_keys=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "words", ["fleet.json", "fleet.jsonl", "fleet.csv", "fleet.csv.gz", "fleet.jsonl --format ditto"]
)
def test_an_export_that_is_cut_at_any_byte_is_refused(console, tmp_path, words):
    """Also between two lines. Only the last line end may be missing."""
    name, *form = words.split()
    fleet = [{"device": device, "desired": {"ü": 80}} for device in "ab"]
    console.run("device", "import", "-", stdin=lines(*fleet))
    console.run("device", "export", str(file := tmp_path / name), *form)
    data = file.read_bytes()

    for size in range(len(data.rstrip(b"\r\n"))):
        file.write_bytes(data[:size])
        assert read(file)[1], data[:size]


@pytest.mark.parametrize("name", ["fleet.json", "fleet.jsonl", "fleet.csv"])
def test_an_export_selects_and_may_be_empty(console, tmp_path, name):
    """That is not taken for a cut."""
    console.run("device", "import", "-", stdin=lines(SHADOW, {"device": "fan", "desired": {"level": 1}}))
    file = str(tmp_path / name)

    for level, devices in ((5, 1), (500, 0)):
        console.run("device", "export", file, "--where", f"desired/level>{level}")
        assert console.json("device", "import", file)["devices"] == devices


def test_an_export_that_fails_leaves_the_earlier_file(console, tmp_path):
    """And no other."""
    console.run("device", "import", "-", stdin=lines({"device": "a", "labels": {"$etag": "1"}}))
    (file := tmp_path / "fleet.json").write_text("earlier")

    done = console.run("device", "export", str(file), "--format", "azure")

    assert "Azure reserves the name labels/$etag" in done.stderr
    assert [each.read_text() for each in tmp_path.iterdir()] == ["earlier"]


@pytest.mark.parametrize(
    ("name", "cause"),
    [("no/fleet.json", "no/fleet.json: No such file"), ("fleet.xlsx", "no format ends with .xlsx")],
)
def test_an_export_names_the_file_that_it_cannot_write(console, tmp_path, name, cause):
    """And writes no JSON under the ending of another format."""
    assert cause in console.run("device", "export", str(tmp_path / name)).stderr


def test_the_latest_of_several_messages_about_a_device_counts(console):
    """A recording of update/documents has one for each change, in any order."""
    messages = [
        {"thingName": "lamp", "current": {"state": {"desired": {"level": version}}, "version": version}}
        for version in (2, 3, 3, 1)
    ]

    assert console.json("device", "import", "-", stdin=lines(*messages))["created"] == 1
    assert console.json("device", "show", "lamp")["desired"] == {"level": 3}


@pytest.mark.slow
def test_a_list_of_twins_that_azure_may_have_ended_early_is_reported(console):
    """`az iot hub device-twin list` stops after 1000 without a word."""
    twins = [{"deviceId": f"fan-{number}", "tags": {}} for number in range(1000)]

    assert "--top -1" in console.run("device", "import", "-", "--dry-run", stdin=json.dumps(twins)).stderr


def test_an_import_resumes_after_the_pages_that_it_has_finished(console, monkeypatch, tmp_path):
    monkeypatch.setattr(importing, "PAGE_DEVICES", 2)
    (tmp_path / "fleet").write_text(lines(*(SHADOW | {"thingName": f"lamp-{number}"} for number in range(9))))
    words = "device", "import", str(tmp_path / "fleet"), "--state", str(tmp_path / "state")
    call = FakeDevices.call

    async def refuse_one(service, request, timeout_s):
        if getattr(request, "device", "") == "lamp-5":
            raise error(Reason.OUT_OF_SPACE, "the namespace is full")
        return await call(service, request, timeout_s)

    with monkeypatch.context() as patch:
        patch.setattr(FakeDevices, "call", refuse_one)
        assert console.run(*words).exit_code == 1
    resumed = console.json(*words)

    assert resumed["created"] + resumed["unchanged"] == 5
    assert len(console.json("device", "export")) == 9


@pytest.mark.parametrize("form", ["holdfast", "csv", "aws", "azure", "ditto"])
def test_partial_settings_stay_partial_through_an_export_and_an_import(console, form):
    console.run("device", "set", "patched", "a=1")
    console.run("device", "set", "whole", "a=1", "--replace")

    exported = console.run("device", "export", "--format", form).stdout
    assert "left out" not in (other := Console()).run("device", "import", "-", stdin=exported).stderr

    assert [other.json("device", "show", name)["partial"] for name in ("patched", "whole")] == [True, False]


def test_a_merge_takes_only_own_values_and_those_that_were_edited_in_the_file(console):
    inherited = {"/tz": "CET", "/mode": "eco"}
    lamp = {"device": "lamp", "desired": {"tz": "CET", "mode": "eco", "level": 1}}
    console.run("device", "import", "-", stdin=lines(lamp | {"inheritance": {"groups": {"oslo": inherited}}}))
    exported = console.run("device", "export", "--format", "csv")
    assert "lacks the groups" in exported.stderr
    edited = exported.stdout.replace(",eco,", ",off,")
    (other := Console()).run("device", "set", "lamp", "tz=UTC")

    for each in (other, empty := Console()):
        each.run("device", "import", "-", "--merge", stdin=edited)

    (merged,), (created,) = other.json("device", "export"), empty.json("device", "export")
    assert (merged["desired"], "inheritance" in merged) == ({"tz": "UTC", "mode": "off", "level": 1}, False)
    assert created["desired"] == {"tz": "CET", "mode": "off", "level": 1}
    assert created["inheritance"] == {"groups": {"oslo": {"/tz": "CET"}}}
