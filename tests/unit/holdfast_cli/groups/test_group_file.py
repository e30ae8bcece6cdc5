"""A file of groups reads the same however it was saved, and a mistake in it is named."""

import json

import click
import pytest
from holdfast.groups import Group
from holdfast_cli.groups import group_file

GROUPS = [
    Group("fleet", {"net": {"mtu": 1400}, "gain": 1.0}, all_devices=True),
    Group("north", {"leds": [1, 2]}, prefix="lamp-", labels={"site": "Tromsø"}, priority=-1),
]
JSON = """{"groups": [
  {"name": "fleet", "all_devices": true, "values": {"net": {"mtu": 1400}, "gain": 1.0}},
  {"name": "north", "prefix": "lamp-", "labels": {"site": "Tromsø"}, "priority": -1,
   "values": {"leds": [1, 2]}}
]}
"""
TOML = """# The defaults of all sites
[[groups]]
name = "fleet"
all_devices = true
values = { net.mtu = 1_400, gain = 1.0 }

[[groups]]
name = "north"
prefix = "lamp-"
labels.site = "Tromsø"
priority = -1

[groups.values]
leds = [1, 2]
"""


def read(folder, name, text, encoding="utf-8", newline="\n"):
    (folder / name).write_text(text, encoding, newline=newline)
    return group_file.read(folder / name)


@pytest.mark.parametrize("saved", [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
@pytest.mark.parametrize(("name", "text"), [("a.json", JSON), ("a.TOML", TOML)], ids=["json", "toml"])
def test_a_file_reads_the_same_however_it_was_saved(tmp_path, name, text, saved):
    groups = read(tmp_path, name, text, *saved)

    assert groups == GROUPS
    assert json.dumps(groups[0].values) == '{"net": {"mtu": 1400}, "gain": 1.0}'


@pytest.mark.parametrize(
    ("text", "old", "new", "cause"),
    [
        (JSON, '"labels"', '"lables"', "line 3, column 50: group north: 'lables' is not known: did you mean"),
        (JSON, '"all_devices": true, ', "", "group fleet: it has no selection"),
        (JSON, '"all_devices": true', '"labels": {}, "prefix": ""', "it has no selection"),
        (JSON, '"all_devices": true', '"labels": null', "`labels` must be an object"),
        (JSON, '"all_devices": true', '"all_devices": "false"', "must be true or false"),
        (JSON, '"priority": -1', '"all_devices": true', "contradicts"),
        (JSON, '"priority": -1', '"priority": true', "must be a whole number"),
        (JSON, '"Tromsø"', "7", "the label site must be one text in quotes, not 7"),
        (JSON, '"north"', '"fleet"', "line 3, column 3: group fleet is given twice"),
        (JSON, '"gain"', '"net"', "groups[0].values.net is given twice"),
        (JSON, "1400", "null", "values/net/mtu is null: to remove a default, leave it out"),
        (JSON, "1400", "0.12345678901234567890", "would be rounded"),
        (JSON, '"groups"', '"group"', "did you mean `groups`?"),
        (JSON, JSON, "", "it is empty"),
        (JSON, JSON, "{}", "it has no groups"),
        (JSON, JSON, "groups:\n- name: fleet", "YAML is not read"),
        (TOML, TOML, "# nothing\n", "it has no groups"),
        (TOML, "1_400", "2027-01-06", "values/net/mtu is a date or time: put it in quotes"),
        (TOML, 'name = "fleet"', 'name =\u00a0"fleet"', "line 3, column 7: name =\\xa0"),
        (TOML, "priority = -1", 'name = "south"', 'name = "south"\n  This key is set twice'),
    ],
    ids=lambda text: text[:20],
)
def test_a_mistake_is_named_and_never_selects_all_devices(tmp_path, text, old, new, cause):
    with pytest.raises(click.UsageError) as refusal:
        read(tmp_path, "a.json" if text is JSON else "a.toml", text.replace(old, new))

    assert cause in refusal.value.message
