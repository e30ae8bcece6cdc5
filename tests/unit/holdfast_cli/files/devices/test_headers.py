"""Tables of other platforms are imported with the options that their refusals name."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.unit.holdfast_cli.console import Console

EUI, KEY = "70B3D57ED0000A01", "5EC2E75EC2E75EC2E75EC2E75EC2E700"
PLATFORMS = {
    "things stack, least": (
        f"dev_eui;join_eui;frequency_plan_id;app_key\n{EUI};0000000000000007;EU_863_870;{KEY}\n",
        EUI, {"join_eui": "0000000000000007", "frequency_plan_id": "EU_863_870"},
    ),
    "things stack, with names": (
        f"id;dev_eui;name;firmware_version;app_key;nwk_key\nwell-1;{EUI};North well;1.10;{KEY};{KEY}\n",
        "well-1", {"dev_eui": EUI, "name": "North well", "firmware_version": "1.10"},
    ),
    "things stack, without ids": (
        f"id;dev_eui;model_id;app_key\n;{EUI};probe;{KEY}\n", EUI, {"model_id": "probe"},
    ),
    "chirpstack, script": (
        f"DEVICE_ID,DEV_EUI,APP_KEY,JOIN_EUI\nwell-1,{EUI},{KEY},0000000000000007\n",
        "well-1", {"DEV_EUI": EUI, "JOIN_EUI": "0000000000000007"},
    ),
    "chirpstack, api": (
        f"devEui,name,deviceProfileId,isDisabled,nwkKey,tags\n{EUI},well-1,3c8f,false,{KEY},north\n",
        "well-1", {"devEui": EUI, "deviceProfileId": "3c8f", "isDisabled": "false", "tags": "north"},
    ),
    "thingsboard, data": (
        "name,type,Data1,Data2\nWell 1,probe,12.50,TRUE\n",
        "Well 1", {"type": "probe", "Data1": "12.50", "Data2": "TRUE"},
    ),
    "thingsboard, label": (
        f"Name,Type,Label,Access token,version\nWell 1,probe,North,{KEY},1.2\n",
        "Well 1", {"Type": "probe", "Label": "North"},
    ),
    "thingsboard, broker": (
        f"Name,Client type,Client ID,Password\nWell 1,DEVICE,w1,{KEY}\n",
        "Well 1", {"Client type": "DEVICE", "Client ID": "w1"},
    ),
}  # fmt: skip


def imported(text, *options, console=None):
    """What the command has said, and the devices afterwards."""
    console = console or Console()
    said = console.run("device", "import", "-", *options, stdin=text).stderr
    return said, console.json("device", "export")


def advised(said):
    """The first --column of a message."""
    return shlex.split(re.search(r"--column( '[^']*'| [^\s,]+){2}", said)[0])


@pytest.mark.slow
@pytest.mark.parametrize(("text", "name", "labels"), PLATFORMS.values(), ids=PLATFORMS)
def test_the_refusals_lead_to_an_import_without_secrets(text, name, labels):
    """Each names the option that ends it."""
    options = []
    for _ in range(4):
        said, devices = imported(text, *options)
        assert KEY not in said
        if devices:
            break
        if "--device-column" in said:
            options += ["--device-column", "dev_eui"]
        else:
            options += ["--other-columns", "labels"] if "--other-columns" in said else advised(said)

    assert [(each["device"], each["labels"]) for each in devices] == [(name, labels)]
    assert KEY not in str(devices)


@pytest.mark.slow
@pytest.mark.parametrize(
    "title",
    [
        "app_key",
        "nwk_key",
        "access_token",
        "password",
        "AppSKey",
        "FNWKSINTKEY",
        "Wi-Fi PSK",
        "Key (hex)",
        "SIM PIN",
    ],
)
def test_a_column_that_looks_like_a_secret_is_imported_only_on_purpose(title):
    """It is named, with the option that imports it."""
    text = f"id,model,{title}\nm-1,x,1234\n"

    said, (device,) = imported(text, "--other-columns", "labels")

    assert device["labels"] == {"model": "x"}
    assert f'the column "{title}", which looks like a secret' in said
    assert imported(text, "--other-columns", "labels", *advised(said))[1][0]["labels"][title] == "1234"


@pytest.mark.parametrize("title", ["token_ttl", "keyboard", "turkey", "bypass", "key_count"])
def test_a_column_that_only_resembles_a_secret_is_imported(title):
    """The last word of its name decides."""
    assert imported(f"device,{title}\na,1\n", "--other-columns", "desired")[1][0]["desired"] == {title: 1}


def test_a_secret_that_names_its_section_is_imported_and_named():
    """Our own exports have such columns."""
    said, (device,) = imported("device,desired/wifi/password\na,x\n")

    assert device["desired"] == {"wifi": {"password": "x"}}
    assert "looks like a secret" in said


@pytest.mark.parametrize(
    ("text", "remark"),
    [
        ("name,id\na,1\n", 'the column "id" names the devices, not "name"; --device-column'),
        ("device,Version\na,3\n", "is the version of the document; --column Version "),
        ("device,more\na,false\n", "marks the last row; --column more "),
        ("device,km/h\na,3\n", "is the path desired/km/h; --column km/h 'desired/km~1h'"),
        ("device,labels/a\na,null\n", "is text"),
    ],
)
def test_a_column_with_another_reading_is_named(text, remark):
    """With the option that chooses the other."""
    assert remark in imported(text, "--other-columns", "desired")[0]


def test_options_say_what_each_column_holds():
    """Whatever its name would mean. Case and punctuation of a name need not match."""
    text = "Serial No;device;version;a=b;rev;more\n007;lamp;1.10;2;5;x\n"
    pairs = "device labels/kind", "Version reported/fw:text", "a=b desired/x/y", "rev version", "more skip"
    options = [word for pair in pairs for word in ("--column", *pair.split())]

    _, (device,) = imported(text, "--device-column", "serial_no", *options)

    del device["times"]
    assert device == {
        "device": "007", "version": 5,
        "desired": {"x": {"y": 2}}, "reported": {"fw": "1.10"}, "labels": {"kind": "lamp"},
    }  # fmt: skip


@pytest.mark.parametrize(
    ("text", "options", "cause"),
    [
        ("device,desired/a\na,1\n", "--column b skip", '--column: no table has the column "b"'),
        ('{"device": "a", "desired": {}}', "--device-column b", 'no table has the column "b"'),
        ("device,desired/a\na,1\n", "--device-column b", "a column called b"),
        ("device,b\na,1\n", "--column b c", "is not desired/PATH"),
        ("device,b\na,1\n", "--column b skip --column b version", "given twice"),
        ("device,b\na,1\n", "--column device skip", "use --device-column"),
        ("b,b\na,1\n", "--device-column b", "rename one"),
        ("eui,type\na,device\n", "", "--device-column"),
        ("device,desired/a\na,1.10\n", "", "--column desired/a desired/a:text"),
        ("device,desired/a\na,4E01\n", "", "--column desired/a desired/a:number"),
        ("device,desired/a\na,(12.5)\n", "", "may be a negative number"),
        ("device,desired/a\na,12.5-\n", "", "--column desired/a desired/a:text"),
        ("device,desired/a\na,#N/A\n", "", "--column desired/a skip"),
        ("device,desired/a\na,=SUM(A1:number)\n", "", "--column desired/a skip"),
        ("device,desired/a,desired.a\n", "", "--column desired.a skip"),
    ],
)
def test_a_refusal_names_the_option(text, options, cause):
    """An option that fits no column is refused too."""
    said, devices = imported(text, *options.split())

    assert cause in said
    assert not devices
