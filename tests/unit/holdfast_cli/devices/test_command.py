"""`holdfast device set`, `unset` and `sync` say what they did, and make nothing out of a habit in silence."""

import json
import shlex

import pytest

from tests.unit.holdfast_cli.console import Console

LAMP = {"net": {"mtu": 1400}, "leds": [1, 2], "wifi": {"ssid": "office", "psk": "old"}}


@pytest.fixture
def console():
    found = Console()
    found.run("device", "set", "lamp-1", json.dumps(LAMP))
    return found


def device(console, line, stdin=None):
    return console.run("device", *shlex.split(line), stdin=stdin)


def desired(console, name="lamp-1"):
    return json.loads(console.run("device", "show", "-o", "json", "--", name).stdout)["desired"]


def test_only_what_has_changed_is_printed(console):
    """With the labels, and whether the device is new."""
    assert device(console, "set lamp-1 net/mtu=1400 a=1 --label b=c").output.endswith(
        ': {"a":1}, labels {"b":"c"}\n'
    )
    assert '"leds":null' in device(console, "set lamp-1 a=1 --replace").stdout
    assert "nothing has changed" in device(console, "unset lamp-1 leds").stdout
    assert "is created" in device(console, "set lamp-2 a=1").stderr
    assert "is created" in device(console, "sync lamp-3").stderr
    found = console.json("device", "set", "lamp-4", "a=1")
    assert (found["created"], found["changed"], found["version"]) == (True, {"desired": {"a": 1}}, 1)


def test_the_same_value_is_sent_again_on_request(console):
    """Otherwise the command says that nothing is sent, and names the option."""
    point = console.json("device", "sync", "lamp-1")["point"]
    same = device(console, "set lamp-1 net/mtu=1400")
    assert ("nothing has changed" in same.stdout, "--resend" in same.stderr) == (True, True)
    assert "sent again" in device(console, "set lamp-1 net/mtu=1400 --resend").stdout
    assert console.json("device", "sync", "lamp-1", "--since", point)["patch"] == {"net": {"mtu": 1400}}
    assert device(console, "set lamp-1 a=1 --if-version 1").exit_code == 3


@pytest.mark.parametrize("value", [{"ssid": "guest"}, {}])
def test_a_merged_object_names_what_stays_and_how_to_replace_it(console, value):
    """The advice works as it is printed."""
    line = f"set lamp-1 'wifi={json.dumps(value)}'"
    said = device(console, line).stderr.splitlines()[0]
    assert "wifi/psk" in said
    assert not device(console, f"{line} {said.partition(' add ')[2]}").stderr
    assert desired(console) == LAMP | {"wifi": value}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("set lamp-1 net.mtu=9", "write net/mtu."),
        ("set lamp-1 net.dns=9", "write net/dns."),
        ("set lamp-1 .net.mtu=9", "write net/mtu."),
        ("set lamp-1 $.net.mtu=9", "write net/mtu."),
        ("set lamp-1 net[mtu]=9", "write net/mtu."),
        ("set lamp-1 net//mtu=9", "write net/mtu."),
        ("set lamp-1 net/mtu:=9", "write net/mtu."),
        ("set lamp-1 leds[0]=9", "leds is an array"),
        ("set lamp-1 leds[]=9", "leds is an array"),
        ("set lamp-1 /leds/-=9", "leds is an array"),
        ("set lamp-1 desired/net/mtu=9", "write net/mtu."),
        ("set lamp-1 properties.desired.mode=9", "write mode."),
        ("set lamp-1 features/net/properties/mtu=9", "write net/mtu."),
        ("sync lamp-1 state.reported.mode=9", "write mode."),
        ("unset lamp-1 net.mtu", "write net/mtu"),
        ("unset lamp-1 desired/net/mtu", "write net/mtu"),
        ("set lamp-* a=1", "such as lamp-1"),
        ("set lamp-.* a=1", "such as lamp-1"),
        ("set lamp-[1-3] a=1", "such as lamp-1"),
        ("set lamp-{1,2} a=1", "such as lamp-1"),
        ("set lamp-0,lamp-1 a=1", "such as lamp-1"),
        ("sync 'lamp-1 '", "such as lamp-1"),
        ("set '\"lamp-1\"' a=1", "such as lamp-1"),
        ("set lamp-1 a:=1", "without other signs"),
        ("set lamp-1 $.a=1", "without other signs"),
        ("set lamp-1 {a=1, b=2}", "without other signs"),
        ("set lamp-1 a=1 --replace-path net", "--replace-path net: name an object"),
        ("unset lamp-1 net/mtu=1400", "without a value"),
        ("unset lamp-1 leds,wifi", "its own word"),
        ("unset lamp-1 net/*", "pattern"),
        ("set mode=eco a=1", "name the device first"),
        ("""set lamp-1 '[{"op":"add","path":"/a","value":1}]'""", "JSON Patch"),
    ],
)
def test_foreign_syntax_is_refused_with_the_correct_spelling(console, line, advice):
    """Nothing is changed or created."""
    before = device(console, "list -o json").stdout
    refused = device(console, line)
    assert (refused.exit_code, advice in refused.stderr) == (2, True), refused.stderr
    assert device(console, "list -o json").stdout == before


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("net/mtu=80%", "net/mtu changes from a number to text"),
        ("leds/first=1", "leds changes from an array to an object"),
        ("a=\u201ceco\u201d", "gets the text"),
        ("a=TRUE", "gets the text"),
        ("a=1,5", "gets the text"),
        ("'a=1 b=2'", "its own word"),
        ("Leds=1", "beside 'leds'"),
        ("net:mtu=1", "write net/mtu"),
        ("""'{"net/mtu": 1}'""", "write net/mtu"),
        ("""'{"$set": {"a": 1}}'""", "one new field"),
        ("""'{"op": "add", "path": "/a", "value": 1}'""", "JSON Patch"),
        ("""'{"state": {"a": 1}, "version": 3}'""", "whole document"),
        ("--label site!=oslo", "name is 'site!'"),
    ],
)
def test_possibly_foreign_syntax_is_accepted_with_a_warning(console, line, warning):
    """It may also be meant, so scripts that give it must keep working."""
    done = device(console, f"set lamp-1 {line}")
    assert (done.exit_code, warning in done.stderr) == (0, True), done.stderr


@pytest.mark.parametrize(
    "patch",
    [{"desired": {"a": 1}}, {"deviceId": "d", "tags": ["a"]}, {"state": "on", "metadata": 1, "version": 3}],
)
def test_settings_that_only_resemble_a_document_need_no_option(console, patch):
    """An earlier release took them. So it did a name that begins with another device's."""
    console.run("device", "set", "lamp-1 spare", json.dumps(patch))
    console.run("device", "set", "lamp-1 spare", "$version=2")
    assert desired(console, "lamp-1 spare") == patch | {"$version": 2}
    assert device(console, "unset lamp-1 net.dns").exit_code == 0


def test_schema_says_when_it_has_no_effect(console):
    """There is none to remove, or it describes a whole document."""
    assert "nothing has changed" in device(console, "schema --remove").stderr
    assert "inside desired" in device(console, "schema --file -", '{"properties": {"desired": {}}}').stderr
    assert "is removed" in device(console, "schema --remove").stderr


@pytest.mark.parametrize(
    "word", ["net.mtu=9", "--unset=leds[0]", "--unset=leds/0", "desired/a=1", '{"state":{"desired":{}}}']
)
def test_a_rollout_refuses_all_foreign_syntax(console, word):
    """It would give a wrong field to a whole fleet."""
    refused = console.run("rollout", "start", "r", word, "--all")
    assert (refused.exit_code, "--literal" in refused.stderr) == (2, True), refused.stderr


def test_a_pattern_that_finds_nothing_is_explained(console):
    """As a prefix and as a name."""
    assert "not a pattern" in device(console, "list --prefix lamp-*").stderr
    assert "not a pattern" in device(console, "show lamp-*").stderr


def test_a_field_with_a_dot_stays_reachable(console):
    """A new one gets a warning or needs --literal. One that exists needs nothing."""
    assert "warning" in device(console, "set lamp-1 fw.version=1").stderr
    for line in ("net.mtu=1 --literal", "net.mtu=2 fw.version=2"):
        assert not device(console, f"set lamp-1 {line}").stderr
    assert desired(console) == LAMP | {"net.mtu": 2, "fw.version": 2}
    device(console, "unset lamp-1 net.mtu fw.version")
    assert desired(console) == LAMP


@pytest.mark.parametrize("name", ["lamp-*", "a=b", "-.+%_#*?!(),:=@;$'", "org.example:my lamp [ä]"])
def test_every_name_of_other_services_can_be_a_device(console, name):
    """Once it exists, it needs no option."""
    assert console.run("device", "set", "--literal", "--", name, "a=1").exit_code == 0
    for verb, *words in (("set", "b=2"), ("unset", "a"), ("sync", "b=2")):
        assert console.run("device", verb, "--", name, *words).exit_code == 0
    assert desired(console, name) == {"b": 2}
    assert console.run("device", "delete", "--", name).exit_code == 0


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('{"state": {"desired": {"a": 1}}}', "content of state/desired"),
        ('{"state": {"a": 1}, "metadata": {}, "version": 3}', "whole document"),
        ('{"deviceId": "d", "properties": {"desired": {}}}', "content of properties/desired"),
        ('{"features": {"lamp": {"properties": {"on": true}}}}', "device import"),
        ('// hall\n{"a": 1}', "line 1, column 1: not JSON: JSON has no comments"),
        ('{"a": 1,\n /* b */ "b": 2}', "line 2, column 2: not JSON: JSON has no comments"),
        ('```json\n{"a": 1}\n```', "Markdown fence"),
        ('{"a": [1,]}', "comma"),
        ('{"a": True}', "write true"),
        ("", "empty"),
        ("mode: eco", "not YAML"),
        ('{"a": 1}\n{"a": 2}', "device import"),
    ],
)
def test_a_file_that_is_no_patch_is_refused_with_its_cause(console, text, cause):
    """No wrapper becomes a setting."""
    refused = device(console, "set lamp-1 --file -", text)
    assert (refused.exit_code, cause in refused.stderr) == (2, True), refused.stderr


def test_what_a_file_loses_is_named(console):
    said = device(console, "set new --file -", '{"$metadata": {}, "$version": 4, "a": 1.10}').stderr
    assert "$metadata and $version" in said
    assert desired(console, "new") == {"a": 1.1}


def test_a_number_that_would_lose_digits_is_refused(console):
    before = desired(console)
    refused = device(console, "set lamp-1 --file -", '{"a": [1e-400]}')
    assert "desired/a/0: 1e-400 would be rounded to 0.0" in refused.stderr
    assert (refused.exit_code, desired(console)) == (2, before)


def test_a_row_version_replaces_the_settings_unless_it_is_older(console):
    assert not console.json("device", "set", "lamp-1", "a=1", "--row-version", "5")["superseded"]
    late = device(console, "set lamp-1 b=1 --row-version 4")
    assert (late.exit_code, "superseded" in late.stdout, late.stderr) == (0, True, "")
    assert desired(console) == {"a": 1}
    assert "row version: 5\n" in device(console, "show lamp-1").stdout
    device(console, "set lamp-1 {} --row-version 6")
    assert (desired(console), console.json("device", "show", "lamp-1")["row_version"]) == ({}, 6)


def test_a_row_of_nulls_is_a_deleted_row_for_a_schema_too(console):
    device(console, "schema --file -", '{"required": ["net"]}')

    assert device(console, """set lamp-1 '{"net": null}' --row-version 2""").exit_code == 0
    assert desired(console) == {}


def test_an_export_keeps_the_version_of_a_row(console):
    device(console, "set lamp-1 a=8 --row-version 8")
    device(other := Console(), "import -", device(console, "export").stdout)

    device(other, "set lamp-1 a=7 --row-version 7")

    assert desired(other) == {"a": 8}
    assert "has no row versions" in device(console, "export --format aws").stderr


@pytest.mark.parametrize("flag", ["--merge", "--overwrite"])
def test_an_import_stores_a_row_version_and_keeps_a_newer_row(console, flag):
    def imported(version):
        line = {"device": "lamp-1", "desired": {"a": version}, "row_version": str(version)}
        notes = device(console, f"import - {flag}", json.dumps(line)).stderr
        found = console.json("device", "show", "lamp-1")
        return found["desired"]["a"], found["row_version"], "newer row version" in notes

    assert [imported(5), imported(4), imported(6)] == [(5, 5, False), (5, 5, True), (6, 6, False)]


def test_a_table_s_column_can_be_its_row_version(console):
    device(console, "set lamp-1 a=2 --row-version 2")
    table, option = "device,row_version,desired/a\nlamp-1,1,1\n", "--column row_version row_version"
    assert option in device(console, "import - --merge --dry-run", table).stderr

    assert "newer row version" in device(console, f"import - --merge {option}", table).stderr
    assert desired(console) == {"a": 2}


def test_an_export_tells_a_live_row_from_a_deleted_one(console):
    device(console, "set live {} --row-version 1 --live")
    device(console, "set gone {} --row-version 1")

    device(other := Console(), "import -", device(console, "export").stdout)

    assert ["(deleted)" in device(other, f"show {name}").stdout for name in ("live", "gone")] == [False, True]


def test_a_reset_removes_own_values_and_names_what_it_cannot_find(console):
    done = device(console, "reset lamp-1 net/mtu wifi other")

    assert (desired(console), "other has neither" in done.stderr) == ({"leds": [1, 2]}, True)
    assert [device(console, line).exit_code for line in ("reset lamp-2 a", "reset lamp-1 desired/leds")] == [
        1,
        2,
    ]


@pytest.mark.parametrize(("flag", "is_full"), [("--merge", False), ("", True)])
def test_a_merge_into_an_emptied_namespace_leaves_a_device_its_other_settings(console, flag, is_full):
    point = console.json("device", "sync", "lamp-1")["point"]
    console.run("del", "lamp-1")

    device(console, f"import - {flag}", '{"device": "lamp-1", "desired": {"a": 1}}')

    synced = console.json("device", "sync", "lamp-1", "--since", point)
    assert (synced["patch"], synced["full"]) == ({"a": 1}, is_full)
