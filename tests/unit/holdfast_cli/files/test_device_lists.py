"""Lists of devices as people save them, and as commands print them."""

from __future__ import annotations

import csv
import io
import json

import pytest
from holdfast_cli.commands import CommandError
from holdfast_cli.files.device_lists import names_in
from holdfast_cli.files.devices.cells import cell_of

from tests.device_names import NAMES

OBJECTS = [{"device": name, "outcome": "failed"} for name in NAMES]


def table(rows, separator=","):
    text = io.StringIO()
    csv.writer(text, delimiter=separator).writerows(rows)
    return text.getvalue()


FORMS = {
    "lines": "\n".join((*NAMES, "", "  ", NAMES[0])),
    "one column": table([["Device ID"], *([name] for name in NAMES)]),
    "a title and semicolons": table(
        [["Lamps"], [], ["site", "thingName"], *(["a", name] for name in NAMES)], ";"
    ),
    "device export": table([["device", "desired/a"], *([cell_of(name), 1] for name in NAMES)]),
    "device list": "".join(json.dumps(each) + "\n" for each in OBJECTS),
    "rollout status": json.dumps({"devices": OBJECTS}, indent=2),
    "an array": json.dumps(NAMES),
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("form", FORMS)
def test_each_form_gives_the_names(tmp_path, form, encoding):
    """Also those with commas and quotes."""
    (file := tmp_path / "list").write_bytes(FORMS[form].encode(encoding))

    assert names_in(file) == list(NAMES)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('{"devices": []}', "no names"),
        ("device\n", "no names"),
        ("DEVICE  HEARD\nlamp-1  -\n", "-o json"),
        ("device,site\na,b\nc,d,e\nf,g", "line 3: more cells"),
        ('device,site\na,b\n"c,d\n', "line 3"),
        ('{"device": "a"}\n{"dev', "line 2: .* cut off"),
        ('{"count": 3}', "nor an object with the field `device`"),
    ],
)
def test_a_damaged_list_gives_no_names(tmp_path, text, cause):
    """A part of a list must not pass for all of it."""
    (file := tmp_path / "list").write_text(text)

    with pytest.raises(CommandError, match=cause):
        names_in(file)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("dev_eui,site\n70B3D57ED0000001,oslo\n", "line 1: .* row of a table"),
        ("Lamps\nof May\n\nSerial;Site\n\nlamp-1;oslo\n", "line 6: .* row of a table"),
        ("| Serial | Site |\n| lamp-1 | oslo |\n", "row of a table"),
        ("Serial  Site\nlamp-1  oslo\n", "row of a table"),
        ("lamp-1,lamp-2,lamp-3\n", "row of a table"),
        ("Serial No.\nlamp-1\n", "line 1: .* heading"),
        ("Lamps\n\nDevice ID\nlamp-1\n", "line 3: .* heading"),
        ("lamp-1\nTotal\n", "line 2: .* totals"),
        ("# lamps\nlamp-1\n", "line 1: .* comment"),
        ("device\nlamp-1\nTotal: 1\n", "line 3: .* totals"),
        (" device\n--------\n lamp-1\n(1 row)\n", "line 4: .* totals"),
        ("device,watts\nlamp-1,5\nTOTAL,5\n", "line 3: .* totals"),
        ("site,device\noslo,lamp-1\nTotal,1\n", "line 3: .* totals"),
    ],
)
def test_text_that_may_not_be_a_device_name_is_refused(tmp_path, text, cause):
    (file := tmp_path / "list").write_text(text)

    with pytest.raises(CommandError, match=cause):
        names_in(file)


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("device\na,1\nb,2\nserial\n", ["a,1", "b,2", "serial"]),
        ("gateway\ntotal-1\nsum:1\nhall lamp\n", ["gateway", "total-1", "sum:1", "hall lamp"]),
        ("site,device\nTotal,pump-1\n", ["pump-1"]),
        ('["Total"]', ["Total"]),
        (table([["device"], [cell_of("Total")], [cell_of("Total: 1")]]), ["Total", "Total: 1"]),
    ],
)
def test_names_that_resemble_rows_or_totals_can_be_given(tmp_path, text, names):
    (file := tmp_path / "list").write_text(text)

    assert names_in(file) == names


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("device,site\n3.52099E+14,oslo\n", "line 2: .* rounded"),
        ("lamp-1\n4e+14\n", "line 2: .* rounded"),
        ("device\n#N/A\n", "line 2: .* spreadsheet error"),
        ('{"things": [{"thingName": "a"}], "nextToken": "abc"}', "next page"),
        ('{"count": 9, "nextPageToken": "abc", "devices": ["a"]}', "next page"),
        ('{"device": "a", "device": "b"}', "twice"),
        ('[["a", "oslo"]]', "array of arrays"),
    ],
)
def test_a_list_is_checked_like_an_import(tmp_path, text, cause):
    (file := tmp_path / "list").write_text(text)

    with pytest.raises(CommandError, match=cause):
        names_in(file)


@pytest.mark.parametrize(
    ("text", "names", "warning"),
    [
        ("dev_eui,name\n70B3,Hall\n", ["Hall"], '"name" names the devices, not "dev_eui"'),
        ('[{"devEui": "70B3", "name": "Hall"}]', ["Hall"], '"name" names the devices, not "devEui"'),
        ("89014103211118500000\n", ["89014103211118500000"], "spreadsheet"),
        ("device,more\na,true\n", ["a"], "part of an export"),
        ('{"device": "a", "more": true}', ["a"], "part of an export"),
        ('device,site\n="007",x\nsite,device\ny,b\n', ["007", "b"], ""),
        ('{"things": ["a"], "nextToken": "x"}\n{"things": ["b"]}', ["a", "b"], ""),
    ],
)
def test_each_doubt_gets_a_warning(tmp_path, capsys, text, names, warning):
    (file := tmp_path / "list").write_text(text)

    assert names_in(file) == names
    said = capsys.readouterr().err
    assert warning in said if warning else not said


@pytest.mark.parametrize("blank", [" ", "   ", "\t", "\xa0"])
def test_blanks_around_names_are_removed_with_one_warning(tmp_path, blank, capsys):
    (file := tmp_path / "list").write_text(f"lamp-1{blank}\r\n{blank}hall lamp{blank}\n{blank}\n")

    assert names_in(file) == ["lamp-1", "hall lamp"]
    assert capsys.readouterr().err.count("spaces around") == 1
