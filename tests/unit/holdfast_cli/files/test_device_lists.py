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
    "lines": "\n".join((*NAMES, "", NAMES[0])),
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
        ("device,site\na,b\nc,d,e\nf,g", "line 3 has 3 cells"),
        ('device,site\na,b\n"c,d\n', "line 3"),
        ('{"device": "a"}\n{"dev', "line 2: it is not JSON"),
        ('{"count": 3}', "nor has it the field `device`"),
    ],
)
def test_a_damaged_list_gives_no_names(tmp_path, text, cause):
    """A part of a list must not pass for all of it."""
    (file := tmp_path / "list").write_text(text)

    with pytest.raises(CommandError, match=cause):
        names_in(file)
