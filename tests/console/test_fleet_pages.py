"""The pages of devices and keys, on a real node."""

import base64
import json
import random
import re
import subprocess
from pathlib import Path
from urllib.parse import quote

import holdfast_node
import pytest
from holdfast.django import _globs
from playwright.sync_api import expect

from tests.console.browser import DESKTOP, PHONE, check_accessibility, unlock
from tests.console.fleet_node import b64
from tests.console.steps import MARKUP, held_call, press, row, search
from tests.device_names import NAMES

pytestmark = pytest.mark.slow

BIG = 2**63 - 1


@pytest.fixture
def page(shared_page):
    return shared_page


def words_of_command(page):
    """The arguments that a shell makes of the first command on the page, as it is copied."""
    page.evaluate(
        "addEventListener('copy', (event) => { copied = event.clipboardData.getData('text/plain') })"
    )
    page.get_by_role("button", name="Copy the command").first.click()
    script = 'holdfast() { printf "%s\\0" "$@"; }; ' + page.evaluate("copied")
    return subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout.split(b"\0")[:-1]


def test_devices_are_found_by_name_part_and_condition(page, node):
    """The exact name comes first, although the pages of a hashed namespace have it anywhere."""
    for number in range(30):
        node.update(f"pump-1{number or ''}", reported={"firmware": f"1.{number}"})
    node.call("Devices/SetSchema", namespace="fleet", schema='{"type": "object"}')  # a key, but no device
    page.goto(node.url("devices"))
    links = page.get_by_role("table", name="Devices").get_by_role("link")
    expect(links).to_have_count(25)
    total = node.call("Devices/Count", namespace="fleet")["total"]
    expect(page.locator(".table-footer")).to_contain_text(f"25 devices of about {total}")
    search(page, "pump-1")
    expect(links.first).to_have_text("pump-1")
    press(page, "Find more")
    expect(links).to_have_count(30)

    page.get_by_label("Condition", exact=True).fill("reported/firmware < 1.3")
    page.keyboard.press("Enter")
    expect(links).to_have_count(3)
    press(page, "Counts")
    page.get_by_label("Count by").fill("reported/firmware")
    with held_call(page, "Devices/Count") as first:
        page.keyboard.press("Enter")
    with held_call(page, "Devices/Count") as last:  # so few devices fit on one page, which is made the second
        first[0].fulfill(json={"total": 1, "groups": [{"values": ['"1.2"'], "count": 1}], "next": b64(b"n")})
    headings = page.get_by_role("table", name="Counts").get_by_role("columnheader")
    expect(headings).to_have_text(["Value", "Devices so far", "Share"])
    expect(page.get_by_text("1 device so far")).to_be_visible()
    last[0].continue_(post_data=first[0].request.post_data)
    expect(headings).to_have_text(["Value", "Devices", "Share"])
    expect(row(page, "Counts", '"1.2"')).to_contain_text("50%")
    check_accessibility(page)

    page.get_by_label("Condition", exact=True).fill("firmware")
    page.keyboard.press("Enter")
    expect(page.get_by_text("This could not be loaded").first).to_be_visible()

    page.goto(node.url("devices?prefix=MP-129%20"))
    press(page, "Search inside names, in any case")
    expect(page.get_by_role("table", name="Similar names").get_by_role("link")).to_have_text(["pump-129"])


def test_a_label_is_found_as_it_is_shown_and_the_way_back_keeps_the_search(page, node):
    """In either input. A device that has such a name is still found by it."""
    node.update("north", labels={"site": "oslo", "app.io/größe": "1.10"})
    node.update("site=rome", labels={"site": "rome"})
    links = page.get_by_role("table", name="Devices").get_by_role("link")
    condition = page.get_by_label("Condition", exact=True)
    for field in (condition, page.get_by_label("or its beginning")):
        page.goto(node.url("devices?namespace=fleet&prefix=site%3Drome"))
        expect(links).to_have_text(["site=rome"])
        page.get_by_label("or its beginning").fill("")
        field.fill("site=oslo")
        page.keyboard.press("Enter")
        expect(links).to_have_text(["north"])
        expect(condition).to_have_value('labels/site = "oslo"')

    links.click()
    page.locator(".page-parent").click()
    expect(condition).to_have_value('labels/site = "oslo"')
    expect(links).to_have_text(["north"])

    condition.fill("app.io/größe=1.10")
    page.keyboard.press("Enter")
    expect(condition).to_have_value('"labels/app.io~1größe" = "1.10"')
    expect(links).to_have_text(["north"])
    condition.fill("reported.site=oslo")
    page.keyboard.press("Enter")
    expect(page.get_by_text("such as reported/site")).to_be_visible()


def test_a_sort_covers_all_devices_and_says_so_until_it_does(page, node):
    """The two that were heard are the last that the cluster lists. Its pages are made short."""
    node.run("namespace create sorted --noevict --replicas 1")
    for number in range(30):
        section = {"desired" if number < 28 else "reported": '{"level": 1}'}
        node.call("Devices/Update", namespace="sorted", device=f"d{number:02}", **section)
    page.goto(node.url("devices?namespace=sorted"))
    links = page.get_by_role("table", name="Devices").get_by_role("link")
    expect(links).to_have_count(25)
    held = []

    def shorten(route):
        request = route.request.post_data_json
        if "page" in request:
            held.append(route)
            page.evaluate("window.isHeld = true")
        else:
            route.continue_(post_data=json.dumps(request | {"limit": 26}))

    page.evaluate("window.isHeld = false")
    page.route("**/*.Devices/Find", shorten)
    press(page, "Last contact")
    expect(page.get_by_text("Only 26 devices have been read so far")).to_be_visible()
    page.wait_for_function("() => window.isHeld")
    held[0].continue_()
    expect(page.get_by_role("status").filter(has_text="30 devices, as of")).to_be_visible()
    expect(page.get_by_text("The order is not final")).to_be_hidden()

    page.unroute_all()
    page.set_viewport_size(PHONE)
    page.get_by_role("button", name="Last contact").click()
    page.set_viewport_size(DESKTOP)
    expect(links.first).to_have_text(re.compile("d2[89]"))
    assert set(links.all_inner_texts()[:2]) == {"d28", "d29"}


def test_odd_names_of_devices_survive_link_and_command(page, node):
    """A search leads to the device, and its command names it byte for byte."""
    for name in (*NAMES[4:8], MARKUP, "--help", "__proto__", "שלום\u202e\x1b[31m $(true) "):
        node.update(name, desired={"length": len(name)})
        page.goto(node.url(f"devices?namespace=fleet&prefix={quote(name)}"))
        page.get_by_role("table", name="Devices").get_by_role("link").first.press("Enter")
        expect(row(page, "Fields", "length")).to_contain_text(str(len(name)))
        words = words_of_command(page)
        assert words[-2:] == [b"--", b"--help"] if name == "--help" else words[2] == name.encode()
        assert not re.search("[\u202e\x1b]", page.locator("main").inner_text())
    expect(page.locator("main img")).to_have_count(0)


def test_nothing_moves_under_a_click_while_a_page_loads(page, node):
    """The history comes last. Commands below it would be pushed away between press and release."""
    node.update("late", desired={"level": 1})
    with held_call(page, "Devices/History") as held:
        page.goto(node.device_url("late"))
    expect(row(page, "Fields", "level")).to_be_visible()
    assert page.get_by_role("button", name="Copy the command").count() == 0
    held[0].continue_()
    assert words_of_command(page)[2] == b"late"


def test_a_device_says_why_it_differs_and_a_slip_is_pointed_out(page, node):
    """A reported field is set with its own type. The same value is sent again."""
    node.update("why", desired={"mute": 1, "level": 80, "leds": [1, 2], "a~b": 1})
    node.update("why", reported={"level": "80", "mtu": 1500})
    page.goto(node.device_url("why"))
    expect(row(page, "Fields", "mute")).to_contain_text("the device does not report it")
    expect(row(page, "Fields", "level")).to_contain_text("the device reports text, not a number")
    expect(row(page, "History", "mute")).to_contain_text(re.compile(r"\d\d:\d\d:\d\d"))
    unlock(page)
    press(page, "Add a setting")
    for name, remark in (
        ("leds/0", "This deletes the whole array"),
        ("leds[0]", "nearly this name: leds"),
        ("MTU", "nearly this name: mtu"),
        ("a~b", "Now a~0b = 1"),
    ):
        page.get_by_label("Name", exact=True).fill(name)
        expect(page.get_by_role("dialog")).to_contain_text(remark)
    press(page, "Cancel")
    version = node.document("why")["version"]
    for button in ("Change mute", "Set mtu"):
        press(page, button)
        press(page, "Save")
        expect(page.get_by_role("dialog")).to_be_hidden()
        expect(page.locator(".facts")).to_contain_text(f"Version{(version := version + 1)}")
    assert node.desired("why")["mtu"] == 1500


def test_a_lost_answer_is_settled_and_a_deleted_device_stays_deleted(page, node):
    """Also one without settings, whose revision is that of no document."""
    node.update("lost", desired={"level": 1})
    page.goto(node.device_url("lost"))
    unlock(page)
    press(page, "Change level")
    page.get_by_label("Value").fill("2")
    page.route("**/*.Devices/Update", lambda route: route.fetch() and route.abort(), times=1)
    press(page, "Save")
    expect(page.get_by_text("may or may not have been made")).to_be_visible()
    expect(page.get_by_text("The setting is as you want it now")).to_be_visible()
    page.route("**/*.Cache/Scan", lambda route: route.abort())
    expect(page.get_by_text("as you want it when it was last read")).to_be_visible()
    page.unroute_all()
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert node.document("lost")["version"] == 2

    node.update("gone", reported={"level": 1})
    page.goto(node.device_url("gone"))
    expect(row(page, "Fields", "level")).to_be_visible()
    with held_call(page, "Cache/Scan"):  # so the page does not learn of the deletion
        press(page, "Set level")
    node.call("Devices/Delete", namespace="fleet", device="gone")
    press(page, "Save")
    expect(page.get_by_text("The device has been deleted meanwhile")).to_be_visible()
    assert node.call("Devices/Get", namespace="fleet", device="gone") == {}


def test_a_setting_is_changed_by_keyboard_and_stays_exact(page, node):
    """Types and big integers are kept, and odd names of fields are names like any other."""
    settings = {"serial": BIG, "zip": "00014", "__proto__": {"a/b~": 1.0}, MARKUP: MARKUP, "gone": True}
    node.update(
        "exact", desired=settings, reported={"serial": BIG - 1, "zip": "00014"}, labels={"__proto__": MARKUP}
    )
    page.goto(node.device_url("exact"))
    expect(row(page, "Fields", "serial")).to_contain_text(re.compile(f"{BIG}.*{BIG - 1}.*differs"))
    expect(page.locator(".chip")).to_have_text(f"__proto__={MARKUP}")
    check_accessibility(page)

    press(page, "Change serial")
    press(page, "Unlock for 5 minutes")
    for field, text in ((None, BIG - 2), ("zip", "007"), ("__proto__/a~1b~0", "2.5")):
        if field:
            press(page, f"Change {field}")
        expect(page.get_by_label("Value")).to_be_focused()
        page.get_by_label("Value").fill(str(text))
        page.keyboard.press("Enter")
        expect(page.get_by_role("dialog")).to_be_hidden()
        expect(row(page, "Fields", field or "serial")).to_contain_text(str(text))
    press(page, "Change gone")
    press(page, "Not set")
    press(page, "Unset")
    expect(row(page, "Fields", "gone")).to_have_count(0)
    assert node.desired("exact") == {
        "serial": BIG - 2,
        "zip": "007",
        "__proto__": {"a/b~": 2.5},
        MARKUP: MARKUP,
    }

    press(page, "Add a setting")
    page.get_by_label("Name", exact=True).fill("desired.Serial")
    expect(page.get_by_text("nearly this name: serial")).to_be_visible()
    press(page, "Number")
    page.get_by_label("Value").fill("1.10")
    expect(page.get_by_text("1.10 would become 1.1.")).to_be_visible()
    expect(page.get_by_role("button", name="Save")).to_be_disabled()
    check_accessibility(page)


def test_an_own_value_and_an_unset_field_are_given_back_to_the_group(page, node):
    """The dialog follows the group, whose change of a covered default leaves the document as it is."""
    group = {"name": "member", "selection": {"prefix": "member-"}}
    node.apply(group | {"values": {"tz": "oslo", "hz": 50, "dim": 1, "fan": 1}})
    node.update("member-1", desired={"tz": "own", "fan": 2})
    node.update("member-1", desired={"hz": None})
    page.goto(node.device_url("member-1"))
    expect(row(page, "Fields", "dim")).to_contain_text("default of group member")
    expect(row(page, "Fields", "tz")).to_contain_text(
        re.compile('own value.*in place of the default "oslo" of group member')
    )
    expect(row(page, "Fields", "hz")).to_contain_text("unset")
    check_accessibility(page)

    dialog = page.get_by_role("dialog")
    press(page, "Reset tz")
    with held_call(page, "Cache/Scan"):  # so the page does not learn of the change by itself
        press(page, "Unlock for 5 minutes")
    node.apply(group | {"values": {"tz": "rome", "hz": 50, "dim": 1, "fan": 1}})
    press(page, "Reset")
    expect(dialog).to_contain_text("Nothing was changed")
    assert node.desired("member-1")["tz"] == "own"
    press(page, "Show what a reset does now")
    expect(dialog).to_contain_text('New "rome"')
    press(page, "Reset")
    expect(row(page, "Fields", "tz")).to_contain_text("default of group member")
    press(page, "Reset hz")
    press(page, "Reset")
    expect(page.get_by_role("button", name="Reset hz")).to_have_count(0)

    press(page, "Reset fan")
    node.apply(group | {"values": {"tz": "rome", "hz": 50, "dim": 1}})
    press(page, "Show what a reset does now")
    expect(dialog).to_contain_text("the device loses this setting")
    press(page, "Reset")
    expect(dialog).to_be_hidden()
    kept = {"tz": "rome", "hz": 50, "dim": 1}
    assert node.desired("member-1") == kept

    node.update("member-1", desired={"net": 5, "led": {"red": 1}})
    node.apply(group | {"values": kept | {"net": {"limit": 1e22}, "led": 0}})
    press(page, "Reset net/limit")
    expect(dialog).to_contain_text("This resets all of net, which is 5 now")
    press(page, "Reset")
    expect(dialog).to_be_hidden()
    press(page, "Reset led")
    expect(dialog).to_contain_text('Now {"red":1}')
    press(page, "Reset")
    expect(dialog).to_be_hidden()
    assert node.desired("member-1") == kept | {"net": {"limit": 1e22}, "led": 0}


def test_a_reset_can_be_compared_after_a_conflict_and_tells_another_result(page, node):
    """On a phone its button leaves the field's name free. The group changes after the dialog's last check."""
    field, dialog = "a_very_long_name_of_a_setting_that_fills_the_whole_line", page.get_by_role("dialog")
    group = {"name": "racer", "selection": {"prefix": "racer-"}}
    node.apply(group | {"values": {field: 3, "fan": 3}})
    node.update("racer-1", desired={field: 7, "fan": 7})
    page.goto(node.device_url("racer-1"))
    page.set_viewport_size(PHONE)
    name = row(page, "Fields", field).get_by_text(field).bounding_box()
    button = page.get_by_role("button", name=f"Reset {field}").bounding_box()
    page.set_viewport_size(DESKTOP)
    assert name["x"] + name["width"] <= button["x"]

    unlock(page)
    press(page, f"Reset {field}")
    node.update("racer-1", desired={field: 8})
    press(page, "Reset")
    expect(dialog).to_contain_text("Nothing was changed")
    press(page, "Show what a reset does now")
    expect(dialog).to_contain_text(re.compile(r"Now 8\s*New 3"))
    press(page, "Reset")
    expect(dialog).to_be_hidden()
    assert node.desired("racer-1") == {field: 3, "fan": 7}

    press(page, "Reset fan")
    with held_call(page, "Devices/Update") as held:
        press(page, "Reset")
    node.apply(group | {"values": {field: 3}})
    held[0].continue_()
    expect(dialog).to_contain_text(re.compile(r"another result.*Was 7\s*Now not set", re.DOTALL))
    assert node.desired("racer-1") == {field: 3}


def test_two_quick_saves_do_not_conflict(page, node):
    """The page has not read the first when the second dialog opens."""
    node.update("quick", desired={"first": 0, "second": 0})
    page.goto(node.device_url("quick"))
    unlock(page)
    expect(row(page, "Fields", "first")).to_be_visible()
    page.route("**/*.Devices/Get", lambda route: route.abort())
    for field in ("first", "second"):
        press(page, f"Change {field}")
        page.get_by_label("Value").fill("1")
        press(page, "Save")
        expect(page.get_by_role("dialog")).to_be_hidden()
    assert node.desired("quick") == {"first": 1, "second": 1}


def test_a_change_does_not_overwrite_that_of_somebody_else(page, node):
    """It is refused until the user has compared. What the user typed stays."""
    node.update("shared", desired={"level": 1})
    page.goto(node.device_url("shared"))
    unlock(page)
    press(page, "Change level")
    page.get_by_label("Value").fill("2")
    node.update("shared", desired={"level": 3})
    press(page, "Save")
    expect(page.get_by_text("Nothing was changed")).to_be_visible()
    assert node.desired("shared") == {"level": 3}
    press(page, "Compare with the new ones")
    expect(page.get_by_role("dialog")).to_contain_text("level = 3")
    press(page, "Save")
    expect(row(page, "History", re.compile(r"level desired\s*3\s*2"))).to_be_visible()


def test_a_deletion_that_the_browser_sends_twice_succeeds(page, node):
    node.put(b"resent", b"1")
    page.goto(node.url("keys?namespace=cache&key=resent"))
    unlock(page)
    press(page, "Delete")
    page.route("**/*.Cache/Txn", lambda route: route.fetch() and route.fulfill(response=route.fetch()))
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("dialog")).to_be_hidden()


def test_a_withheld_default_is_shown_with_its_reason(page, node):
    """The group is one of many, which the list shows in parts."""
    node.run("namespace create many --noevict --replicas 1")
    groups = [{"name": f"g{n}", "selection": {"prefix": f"{n}/"}, "values": '{"fan": 1}'} for n in range(60)]
    node.call("Groups/Apply", namespace="many", groups=groups)
    node.call("Devices/SetSchema", namespace="many", schema='{"maxProperties": 1}')
    node.call("Devices/Update", namespace="many", device="59/full", desired='{"own": 1}')
    page.goto(node.url("groups?namespace=many"))
    expect(page.locator(".table-footer")).to_contain_text("50 of 60")
    check_accessibility(page)
    page.get_by_label("Name, prefix or label").fill("59/")
    expect(page.get_by_role("table", name="Groups").get_by_role("link")).to_have_text(["g59"])
    page.get_by_role("link", name="g59").click()
    expect(row(page, "Default problems", "59/full")).to_contain_text("schema")
    page.get_by_role("link", name="Search among them").click()
    expect(page.get_by_role("checkbox", name="Default problems")).to_be_checked()
    page.get_by_role("link", name="59/full").click()
    expect(row(page, "Fields", "fan")).to_contain_text(re.compile("1 of group g59: withheld: .*schema"))
    expect(page.get_by_role("button", name="Reset fan")).to_have_count(0)


def test_a_namespace_that_takes_no_writes_offers_no_change(page, node):
    """It names the cluster that does."""
    node.run("namespace create moved --noevict --replicas 1")
    node.call("Devices/Update", namespace="moved", device="lamp", desired='{"level":1}')
    node.put(b"plain", b"value", "moved")
    node.call("Mirrors/SetSuccessor", namespace="moved", peer=MARKUP)
    page.goto(node.url("devices?namespace=moved&device=lamp"))
    expect(page.get_by_text("The other cluster is")).to_contain_text(MARKUP)
    expect(page.get_by_text("has a successor").first).to_be_visible()
    expect(page.get_by_role("button", name=re.compile("Change|Add"))).to_have_count(0)
    page.goto(node.url("keys?namespace=moved&key=plain"))
    expect(page.get_by_text("has a successor").first).to_be_visible()
    expect(page.get_by_role("button", name=re.compile("Change|Delete"))).to_have_count(0)


def test_only_five_methods_change_something_and_all_need_the_unlock():
    """`change` checks the lock."""
    files = (Path(holdfast_node.__file__).parent / "console").rglob("*.js")
    source = "".join(file.read_text() for file in files if file.parent.name != "vendor")
    named = re.findall(r"""(\w*)\(?["`]([A-Z][a-z]+/[A-Z]\w+)""", source)
    reads = re.compile("/(Get|List|Find|Count|Scan|History|Survey|Explain|WhoAmI)")
    changes = {(function, method) for function, method in named if not reads.search(method)}
    of_groups = {(how, f"Groups/{method}") for how in ("change", "dryRun") for method in ("Apply", "Delete")}
    others = {("change", method) for method in ("Devices/Update", "Rollouts/Change", "Cache/Txn")}
    assert changes == of_groups | others


def test_polls_are_neither_hits_nor_misses(page, node):
    """Only Gets count as hits and protect from eviction. The page of a key is live without them."""
    node.put(b"seen", b"first")
    node.update("seen", desired={"level": 1})
    page.goto(node.url("keys?namespace=cache&key=seen"))
    expect(page.locator("pre")).to_have_text("first")
    node.put(b"seen", f'{{"id":{BIG},"9":1.0,"1":"007"}}'.encode())
    expect(page.locator("pre")).to_have_text(f'{{ "id": {BIG}, "9": 1.0, "1": "007" }}')
    assert node.gets("cache") == 0

    page.goto(node.device_url("seen"))
    expect(row(page, "History", "level")).to_be_visible()
    before = node.gets("fleet")
    for _ in range(2):
        page.wait_for_event("response", lambda response: response.url.endswith("Cache/Scan"))
    assert node.gets("fleet") == before


def test_odd_keys_and_values_stay_bytes(page, node):
    """In the list, the address, the command and the download."""
    value = b"<script>alert(1)</script>\xff\0"
    keys = (b"a\xff\0\n/../" + MARKUP.encode(), b"base64:AAAA", b"k" * 1024)
    for key in keys:
        node.put(key, value)
        page.goto(node.url(f"keys?namespace=cache&prefix={quote(key[:2])}"))
        row(page, "Keys", key[:1].decode()).get_by_role("link").click()
        expect(page.locator("pre")).to_contain_text("3c 73 63 72")
        word = words_of_command(page)[1]
        assert (base64.b64decode(word[7:]) if word.startswith(b"base64:") else word) == key
    page.goto(node.url(f"keys?namespace=cache&key={quote(keys[0])}"))
    page.reload()
    expect(page.locator("h1")).to_have_text(rf"a\xff\x00\n/../{MARKUP}")
    with page.expect_download() as download:
        press(page, "Download")
    assert download.value.path().read_bytes() == value
    assert re.fullmatch(r"\w+\.bin", download.value.suggested_filename)
    check_accessibility(page)


def test_a_key_is_changed_and_deleted_only_as_it_was_seen(page, node):
    """Its name is bytes. A lost answer never becomes "nothing was changed". A device is left to its page."""
    key = b"doomed\xff" + MARKUP.encode()
    dialog = page.get_by_role("dialog")

    def stored():
        return node.call("Cache/Get", key={"namespace": "cache", "key": b64(key)}).get("item")

    node.put(key, b"old")
    page.goto(node.url(f"keys?namespace=cache&key={quote(key)}"))
    press(page, "Change time to live")
    press(page, "Unlock for 5 minutes")
    for slip in ("10", "0s", "0.1ms", "9999d"):  # 0 would mean no limit
        page.get_by_label("From now").fill(slip)
        expect(dialog.get_by_role("button", name="Save")).to_be_disabled()
    page.get_by_label("From now").fill("1.5h")
    node.put(key, b"new")
    press(page, "Save")
    expect(dialog).to_contain_text("Nothing was changed")
    assert "ttlMs" not in stored()
    press(page, "Show the new value")
    check_accessibility(page)
    press(page, "Save")
    expect(dialog).to_be_hidden()
    assert 3_600_000 < int(stored()["ttlMs"]) <= 5_400_000
    for button in ("Change time to live", "No limit", "Save"):
        press(page, button)
    expect(dialog).to_be_hidden()
    assert "ttlMs" not in stored()

    press(page, "Delete")
    page.route("**/*.Cache/Txn", lambda route: route.fetch() and route.abort(), times=1)
    dialog.get_by_role("button", name="Delete").click()
    expect(dialog).to_contain_text("The key does not exist any more")
    assert stored() is None
    node.put(key, b"again")
    expect(dialog).to_contain_text("written meanwhile")
    dialog.get_by_role("button", name="Delete").click()
    expect(dialog).to_contain_text(re.compile("may or may not.*no longer has the revision", re.DOTALL))
    assert stored()["value"] == b64(b"again")

    node.update("document", desired={"level": 1})
    page.goto(node.url("keys?namespace=fleet&key=document"))
    expect(page.get_by_text("This is the document of the device")).to_be_visible()
    assert page.get_by_role("button", name="Delete").count() == 0


def test_the_history_of_a_key_follows_its_time_to_live(page, node):
    """Somebody else changes it, which leaves the revision. The way back keeps the search."""
    node.put(b"touched", b"1", ttl_ms=3_600_000)
    page.goto(node.url("keys?namespace=cache&prefix=touch"))
    page.get_by_role("link", name="touched").click()
    expect(row(page, "History", "put")).to_be_visible()
    node.run("touch touched --ttl 2h -n cache")
    expect(row(page, "History", "new time to live")).to_contain_text(re.compile(r"\d\d:\d\d:\d\d"))
    page.locator(".page-parent").click()
    expect(page.get_by_label("or its beginning")).to_have_value("touch")


def test_patterns_match_as_those_of_redis(page, node):
    """The reference is the matcher of the Django backend. Many stars take no longer."""
    choose = random.Random(1).choices
    tokens = ["a", "b", ".", "*", "*", "?", "[ab]", "[^a]", "[b-a]", r"[\]]", r"\*", r"\[", "$", "\n"]
    patterns = ["".join(choose(tokens, k=1 + number % 5)) for number in range(300)] + ["*a" * 30 + "b"]
    names = ["".join(choose("aaabb.*[]$\n", k=1 + number % 4)) for number in range(150)] + ["a" * 1024]
    page.goto(node.url("keys"))
    script = """async ([patterns, names]) => {
        const { parsePattern } = await import("./console/pages/fleet/pattern.js");
        return patterns.map(parsePattern).map(({ start, matches }) => [start, names.filter(matches)]);
    }"""
    for pattern, found in zip(patterns, page.evaluate(script, [patterns, names]), strict=True):
        matches = re.compile(_globs.expression_of(pattern.encode()), re.DOTALL).fullmatch
        start = _globs.start_of(pattern.encode()).decode()
        assert found == [start, [name for name in names if matches(name.encode())]], pattern


def test_a_search_by_pattern_pauses_and_says_how_far_it_got(page, node):
    """Each match is listed once. A search without matches does not claim that there are none."""
    rows = [{"keyText": f"many/{number}", "valueText": ""} for number in range(1000)]
    node.call("Cache/PutMany", namespace="cache", rows=rows)
    node.put(b"many/\xff7", b"")
    page.goto(node.url("keys?namespace=cache"))
    press(page, "Pattern")
    page.get_by_label("Pattern, with").fill("many/[^1-5][67]*")
    page.keyboard.press("Enter")
    links, status = page.get_by_role("table", name="Keys").get_by_role("link"), page.locator(".table-footer")
    expect(status).to_contain_text(re.compile(r"^\d+ matches so far, in [\d,]+ names searched"))
    while (shown := links.count()) < 89:
        press(page, "Find more")
        expect(links).not_to_have_count(shown)
        expect(status).not_to_contain_text("Searching")
    expect(status).to_contain_text("89 matches in 1,001 names. The search is complete")
    wanted = [f"many/{a}{b}{c}" for a in "6789" for b in "67" for c in ("", *range(10))]
    assert sorted(links.all_inner_texts()) == sorted([*wanted, r"many/\xff7"])

    page.goto(node.url("keys?namespace=cache&pattern=many/a[1]"))
    expect(page.get_by_text("A pattern must match")).to_contain_text(r"Write \[ for a bracket")

    endless = {"page": {"items": [{"key": b64(b"other")}] * 1000, "next": b64(b"more")}}
    page.route("**/*.Cache/Scan", lambda route: route.fulfill(json=endless))
    page.goto(node.url("keys?namespace=cache&pattern=none*"))
    expect(status).to_contain_text("0 matches so far, in 50,000 names searched")


def test_a_pattern_that_is_too_long_is_refused(page, node):
    """It may come from a link. The browser cannot compile an expression of any size."""
    page.goto(node.url("keys?namespace=cache&pattern=" + "a" * 40_000))
    expect(page.get_by_text("This pattern is too long")).to_be_visible()

    page.get_by_label("Pattern, with").fill("?" * 2048)
    page.keyboard.press("Enter")
    expect(page.get_by_text("No key matches")).to_be_visible()


def test_a_device_says_what_is_unknown_removed_or_refused(page, node):
    node.update("copied", desired={"mode": 1}, reported={"mode": 1, "psk": 2})
    evidence = {"unconfirmed": ["/mode", "/psk"], "unverified": ["/mode"], "refusedRow": MARKUP}

    def add_evidence(route):
        answer = route.fetch().json()
        route.fulfill(json=answer | {"document": answer["document"] | evidence})

    page.route("**/holdfast.v1.Devices/Get", add_evidence)
    page.goto(node.url("devices?namespace=fleet&device=copied"))

    badges = ["unknown", "removed but still reported", "row refused"]
    expect(page.locator(".page-title .badge")).to_have_text(badges)
    expect(page.locator(".notice")).to_contain_text([MARKUP, "report of mode came from", "still reports psk"])
    expect(page.get_by_role("row").filter(has_text="mode").locator(".badge").first).to_have_text("unknown")
    check_accessibility(page)
