"""`holdfast device import --merge` and `--overwrite` on devices that exist, over the fake."""

from __future__ import annotations

import json

import pytest
from holdfast._shared.documents.edits import Edit
from holdfast.errors import Reason, error
from holdfast_cli.devices import merging

from tests.unit.holdfast_cli.console import Console

DESIRED = {"brightness": 80, "wifi": {"ssid": "home"}}


@pytest.fixture
def console():
    console = Console()
    console.run("device", "set", "p-1", json.dumps(DESIRED), "--label", "site=oslo")
    return console


def load(console, text, *options):
    return console.run("device", "import", "-", "-o", "json", *options, stdin=text)


def show(console, device="p-1"):
    return console.json("device", "show", device)


def test_a_merge_adds_fields_in_one_write_and_can_be_repeated(console):
    """Other fields stay, also that of an empty cell, and the device does not count as heard."""
    text = "device,desired/offset,desired/brightness,reported/fw,labels/floor\np-1,0.4,,3,2\np-2,1,,,\n"

    def counts(*options):
        done = json.loads(load(console, text, "--merge", *options).stdout)
        return [done[name] for name in ("created", "merged", "unchanged", "deleted_fields")]

    assert "--merge" in console.run("device", "import", "-", stdin=text.partition("p-2")[0]).stderr
    assert (counts("--dry-run"), show(console)["desired"]) == ([1, 1, 0, 0], DESIRED)
    assert (counts(), counts()) == ([1, 1, 0, 0], [0, 0, 2, 0])
    device = show(console)
    assert device["desired"] == DESIRED | {"offset": 0.4}
    assert (device["reported"], device["labels"]) == ({"fw": 3}, {"site": "oslo", "floor": "2"})
    assert (device["version"], device["heard_ms"]) == (2, None)


def test_a_merge_writes_only_the_fields_that_change(console, monkeypatch):
    """An update takes each field that it names from its rollout, even with the same value."""
    taken, apply = [], Edit.apply

    def observed(edit, document, settings, changes):
        taken.append(edit._set_by_hand(document.values("desired")))
        return apply(edit, document, settings, changes)

    monkeypatch.setattr(Edit, "apply", observed)

    load(console, "device,desired/offset,desired/brightness\np-1,1,80\n", "--merge")

    assert taken == [[("offset",)]]


@pytest.mark.parametrize(
    ("option", "text", "gone", "after"),
    [
        ("--overwrite", "desired/a\np-1,1", ["brightness", "wifi/ssid"], {"a": 1}),
        ("--overwrite", "desired/brightness,desired/wifi/ssid\np-1,,home", ["brightness"],
         {"wifi": {"ssid": "home"}}),
        ("--merge", "desired/wifi,desired/a/b\np-1,null,null", ["wifi/ssid"], {"brightness": 80}),
        ("--merge", "desired/wifi,desired/brightness/b\np-1,off,null", ["wifi/ssid"],
         DESIRED | {"wifi": "off"}),
    ],
)  # fmt: skip
def test_deleted_fields_are_counted_and_named_also_in_a_dry_run(console, option, text, gone, after):
    """A null for a missing field changes nothing."""
    for options, expected in ((["--dry-run"], DESIRED), ([], after)):
        done = load(console, f"device,{text}\n", option, *options)

        assert json.loads(done.stdout)["deleted_fields"] == len(gone)
        assert "of 1 device: " + ", ".join(f"desired/{path} (1)" for path in gone) in done.stderr
        assert show(console)["desired"] == expected


@pytest.mark.parametrize("how", ["--merge", "--overwrite"])
@pytest.mark.parametrize(("kind", "value"), [("text", "1234"), ("number", 1234)])
def test_a_table_turns_no_stored_text_into_a_number_unasked(console, how, kind, value):
    """A table does not say that a network's name of digits is text."""
    table = "device,desired/wifi/ssid\np-1,1234\n"

    refused = load(console, table, how)

    assert refused.exit_code == 3
    assert f"desired/wifi/ssid:{kind}" in refused.output
    assert show(console)["desired"] == DESIRED
    load(console, table, how, "--column", "desired/wifi/ssid", f"desired/wifi/ssid:{kind}")
    assert show(console)["desired"]["wifi"] == {"ssid": value}


def test_a_column_with_numbers_and_text_is_refused_until_it_says_which(console):
    """The firmware 2.1 is no number."""
    table = "device,reported/fw\nq-1,2.1\nq-2,2.1.3\n"

    refused = load(console, table)

    assert (refused.exit_code, "reported/fw:text" in refused.output) == (3, True)
    load(console, table.replace("2.1.3", '="2.1.3"'))
    assert [show(console, name)["reported"]["fw"] for name in ("q-1", "q-2")] == [2.1, "2.1.3"]


def test_the_schema_judges_the_merged_documents_before_the_first_write(console):
    """So a table need not repeat the required fields."""
    console.run("device", "schema", "--file", "-", stdin='{"required": ["brightness"]}')

    done = load(console, "device,desired/a\np-1,1\np-2,1\n", "--merge")

    assert (done.exit_code, show(console)["desired"]) == (3, DESIRED)
    assert "line 3" in done.stderr + done.stdout
    assert load(console, "device,desired/a\np-1,1\n", "--merge").exit_code == 0


@pytest.mark.parametrize("device", ["p-1", "new"])
def test_a_merge_begins_again_after_another_write(console, monkeypatch, device):
    """The row is applied whole, whether the other writer changes or creates the device."""
    read, reads = merging.read, []

    async def overtaken(client, requests):
        reads.append(found := await read(client, requests))
        if len(reads) == 2:
            await client.devices.update(device, {"brightness": 1, "other": 1})
        return found

    monkeypatch.setattr(merging, "read", overtaken)

    load(console, f"device,desired/a,desired/brightness\n{device},1,80\n", "--merge")

    assert show(console, device)["desired"].items() >= {"a": 1, "brightness": 80, "other": 1}.items()


def test_an_overwrite_without_the_right_to_read_says_that_it_cannot_count(console):
    """Not that it deletes nothing."""
    console.fake.fail_next("devices.get", error(Reason.PERMISSION_DENIED, "may not"))

    done = load(console, "device,desired/a\np-1,1\n", "--overwrite")

    assert "not counted" in done.stderr
    assert json.loads(done.stdout).items() >= {"replaced": 1, "deleted_fields": None}.items()


def test_merge_and_overwrite_exclude_each_other(console):
    """Neither wins in silence."""
    assert load(console, "device,desired/a\np-1,1\n", "--merge", "--overwrite").exit_code == 2


@pytest.mark.parametrize("option", ["--merge", "--overwrite"])
def test_a_change_of_devices_names_those_that_it_creates(console, option):
    """A mistyped name makes a new device, and the real one never gets its value."""
    text = "device,desired/a\np-1,1\nP-2,1\n"

    for options in (["--dry-run"], []):
        done = console.run("device", "import", "-", option, *options, stdin=text)
        assert 'created, because no device has the name: "P-2"\n' in done.stderr


def test_an_error_shared_by_many_rows_is_reported_once(console):
    """So that it does not hide the other mistakes."""
    rows = "".join(f"p-{number},1.10,1\n" for number in range(20))

    done = console.run("device", "import", "-", stdin=f"device,desired/a,desired/b\n{rows}q,1,#VALUE!\n")

    assert (done.exit_code, done.stderr.count("1.10 would become 1.1")) == (3, 1)
    assert "(and in 19 more places)" in done.stderr
    assert "line 22" in done.stderr
