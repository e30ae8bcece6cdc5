"""The frame and the overview on three nodes, also while they fail."""

import itertools
import json
import re
import shlex
import signal
import subprocess
import time

import pytest
from playwright.sync_api import expect

from tests.console.browser import PHONE, check_accessibility, first_words, new_page, unlock
from tests.console.generated_status import answer_with, generated_status
from tests.integration.dev_cluster import CLI
from tests.integration.process_cluster import eventually

pytestmark = pytest.mark.slow

ODD = '<img src=x>"\u202e\x01'


@pytest.fixture(scope="module", autouse=True)
def fleet(shared_cluster):
    """Two devices, of which one differs. The namespace alarms never evicts either, but has no devices."""
    for line in (
        "namespace create fleet --noevict --shards 1",
        "device set lamp brightness=80 -n fleet",
        f"device sync fan 'firmware={json.dumps(ODD)}' -n fleet",
        "namespace create alarms --noevict --hashed --shards 6",
        "put fire yes -n alarms",
    ):
        shared_cluster.run(line)


def health(page):
    return page.locator(".page-title .badge")


def run_command(cluster, line):
    words = [*CLI, *shlex.split(line), "--endpoints", cluster.address(1), "--timeout", "30s"]
    return subprocess.run(words, capture_output=True, text=True, check=False)


def open_overview(page, cluster):
    page.goto(cluster.url())
    expect(health(page)).to_have_text("Healthy")
    expect(page.locator(".ring")).to_have_text("2in fleet")


def test_the_overview_shows_the_fleet(page, cluster):
    """What devices report stays text. Times are right, though the browser's clock is a day ahead."""
    page.clock.install(time=time.time() + 86_400)
    open_overview(page, cluster)
    counts = ["In sync1", "Differ or unknown1", "Silent for 5 min1"]
    expect(page.locator(".fleet-counts li")).to_have_text(counts)
    expect(page.locator(".fleet-firmware li").first).to_have_text(r'<img src=x>"\u202e\x01 1')
    check_accessibility(page)
    page.get_by_role("link", name="Silent for 5 min").click()
    expect(page.get_by_role("link", name="lamp")).to_be_visible()
    page.get_by_label("Last contact").select_option("")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("row", name="fan")).to_contain_text(re.compile(r"just now|\d (s|min) ago"))


def test_a_command_works_as_it_is_shown(page, cluster):
    """In a terminal that points to no cluster, and also for a key that looks like an option."""
    assert page.request.put(f"http://{cluster.address(1)}/v1/namespaces/default/keys/-x", data=b"yes").ok
    for namespace, key in (("alarms", "fire"), ("default", "-x")):
        page.goto(cluster.url(f"keys?namespace={namespace}&key={key}"))
        shown = page.locator(".command", has_text=key).first.text_content()
        assert cluster.address(1) in shown
        assert subprocess.check_output([*CLI, *shlex.split(shown)[1:]]).strip() == b"yes"


def test_a_lost_majority_is_reported_until_it_returns(page, cluster):
    """First one node dies, then a second. Figures that need the majority are marked as old.

    The console and `cluster health` begin with the same words, and each command that they advise works.
    """
    open_overview(page, cluster)
    cluster.nodes[3].kill()
    expect(page.locator(".findings").get_by_role("link", name="node 3").first).to_be_visible()
    expect(first_words(page)).to_contain_text("Clients can read and write as usual, although 8 of 8 shards")
    cluster.nodes[2].kill()
    expect(first_words(page)).to_contain_text(
        "Through node 1, clients can only read possibly old data at the level ANY or SESSION."
    )
    expect(first_words(page)).to_contain_text(re.compile("writes fail.*Reads at ANY work.*placement group"))
    expect(page.get_by_text("8 of 8 unavailable")).to_be_visible()
    expect(page.get_by_text("This node knows of no rollouts")).to_be_visible()
    printed = run_command(cluster, "cluster health")
    assert printed.stdout.splitlines()[0].split() == first_words(page).inner_text().split()
    advised = {*page.locator("main code").all_inner_texts(), *re.findall("`(.*?)`", printed.stderr)}
    assert "holdfast recover plan" in advised
    for command in advised:
        assert run_command(cluster, command.removeprefix("holdfast ")).returncode == 0, command
    expect(page.locator(".finding.tone-bad").first).to_contain_text("holdfast recover")
    expect(page.locator(".old-mark").first).to_be_visible()
    expect(page.get_by_text("Not from all nodes").first).to_be_visible()
    check_accessibility(page)
    page.goto(cluster.url("nodes?id=2"))
    expect(page.locator(".command")).to_contain_text(["node show 2"])
    expect(page.locator(".command")).to_have_count(1)
    page.goto(cluster.url("shards?id=2"))
    expect(page.locator(".command")).to_have_text([re.compile("shard show 2")])
    page.goto(cluster.url("users"))
    expect(page.locator(".notice", has_text="Access control is off")).not_to_contain_text("auth enable")
    page.goto(cluster.url("namespaces?name=fleet"))
    expect(page.get_by_text("Not listed: 6 more findings of the cluster")).to_be_visible()
    page.get_by_role("link", name="What to do").click()
    cluster.start()
    expect(health(page)).to_have_text("Healthy")
    expect(page.locator(".ring")).to_be_visible()
    expect(page.locator(".old")).to_have_count(0)
    page.goto(cluster.url("users"))
    expect(page.get_by_text("auth enable")).to_be_visible()


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "frozen"])
def test_the_loss_of_the_serving_node_is_reported_until_it_returns(page, cluster, fault):
    """The page names the other nodes, claims no health, and shows its figures in grey."""
    open_overview(page, cluster)
    node = cluster.nodes[1]
    node.signal(fault)
    try:
        expect(page.get_by_role("alert")).to_contain_text(f"{node.address} does not answer")
        expect(page.get_by_role("link", name=cluster.address(2), exact=True)).to_have_attribute(
            "href", cluster.url(node=2)
        )
        expect(health(page)).to_have_text("Not known")
        expect(page.locator(".stat-value").first).to_have_css("filter", "grayscale(1)")
    finally:
        node.signal(signal.SIGCONT) if fault == signal.SIGSTOP else node.kill()
    cluster.start()
    expect(health(page)).to_have_text("Healthy")
    expect(page.locator(".old")).to_have_count(0)


def test_the_lock_closes_by_itself(page, cluster):
    """What was typed stays, and is sent only after the next unlock."""
    page.clock.install()
    page.goto(cluster.url("devices?namespace=fleet&device=lamp"))
    unlock(page)
    page.get_by_role("button", name="Change brightness").click()
    page.get_by_role("dialog").get_by_label("Value").fill("55")
    page.clock.fast_forward("05:01")
    expect(page.get_by_role("button", name="Unlock again")).to_be_visible()
    sneak = (
        "import('./console/kit.js').then((kit) => kit.change('Cache/Put', {})).catch((error) => error.code)"
    )
    assert page.evaluate(sneak) == "locked"
    page.get_by_role("button", name="Unlock again").click()
    page.get_by_role("dialog").get_by_label("Value").press("Enter")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert cluster.run("device show lamp -n fleet")["desired"] == {"brightness": 55}


def test_the_console_is_usable_by_keyboard_alone(page, cluster):
    """For the dialog, which returns the focus, for the menu of a phone, and for sorting, which lasts."""
    page.set_viewport_size(PHONE)
    page.goto(cluster.url())

    def press(name):
        for _ in range(40):
            page.keyboard.press("Tab")
            if page.locator(":focus").and_(page.locator(name)).count():
                return page.keyboard.press("Enter")
        raise AssertionError(f"Tab does not reach {name}")

    press("button:has-text('Read-only')")
    expect(page.get_by_role("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    expect(page.get_by_role("button", name="Read-only")).to_be_focused()
    menu = page.get_by_role("button", name="Menu")
    menu.press("Enter")
    page.get_by_role("link", name="Jobs", exact=True).press("Escape")
    expect(menu).to_be_focused()
    menu.press("Enter")
    page.get_by_role("link", name="Users").press("Tab")
    expect(menu).to_have_attribute("aria-expanded", "false")
    menu.press("Enter")
    press("nav a:has-text('Namespaces')")
    expect(page.get_by_role("main")).to_be_focused()
    expect(page.get_by_role("navigation", name="Pages")).to_be_hidden()
    page.set_viewport_size({"width": 1440, "height": 900})
    expect(page.get_by_role("link", name="alarms")).to_be_visible()
    press("th button:has-text('Keys')")
    page.reload()
    expect(page.locator("tbody tr").first).to_contain_text("fleet")


def test_the_page_notices_an_upgrade_and_another_cluster(page, cluster):
    """After an upgrade the user decides. Nothing of one cluster stays for the next, not even the unlock."""
    status = generated_status(shards=1, nodes=3, namespaces=1)
    status.nodes[0].version = "1.0"
    answer_with(page, status)
    page.goto(cluster.url("nowhere"))
    expect(page.locator(".place")).to_contain_text("large")
    unlock(page)
    status.nodes[0].version = "1.1"
    answer_with(page, status)
    expect(page.get_by_text("The node now runs version 1.1.")).to_be_visible()
    expect(page.get_by_role("button", name="Unlocked")).to_be_visible()
    status.cluster_id = "another"
    answer_with(page, status)
    expect(page.get_by_role("button", name="Read-only")).to_be_visible()


def test_an_exception_does_not_blank_the_console(browser, cluster):
    """That of a page leaves the navigation. That of the frame leaves a way to reload."""
    page, _ = new_page(browser)
    with page.context:
        page.route("**/GetStatus", lambda route: route.fulfill(json={"namespaces": [{}]}))
        page.goto(cluster.url("namespaces"))
        expect(page.get_by_role("heading", name="This page has failed")).to_be_visible()
        page.get_by_role("link", name="Rollouts").click()
        expect(page.get_by_text("No rollouts")).to_be_visible()
        page.route("**/GetStatus", lambda route: route.fulfill(json={"findings": [None]}))
        expect(page.get_by_role("button", name="Reload")).to_be_visible()
        page.unroute("**/GetStatus")
        page.get_by_role("button", name="Reload").click()
        expect(page.get_by_text("No rollouts")).to_be_visible()


def test_an_answer_is_never_shown_for_other_inputs(page, cluster):
    """Such as the keys of one namespace under the name of another, when the user switches back and forth."""
    page.goto(cluster.url("nowhere"))
    switch = """async () => {
        const { html, render, usePoll } = await import("./console/kit.js");
        const shown = new Set();
        function Probe({ name }) {
            const { data } = usePoll(async () => name, [name], { everyMs: 1 });
            if (data) shown.add(name + data);
        }
        const box = document.createElement("div");
        for (let turn = 0; turn < 60; turn++) {
            render(html`<${Probe} name=${"ab"[turn % 2]} />`, box);
            await new Promise((resolve) => setTimeout(resolve, 8));
        }
        return [...shown].sort();
    }"""
    assert page.evaluate(switch) == ["aa", "bb"]


def test_the_focus_follows_its_row(page, cluster):
    """Also when a refresh changes the order of a table."""
    page.goto(cluster.url("nowhere"))
    rotate = """async () => {
        const { html, render, Table } = await import("./console/kit.js");
        const box = document.body.appendChild(document.createElement("div"));
        const columns = [{ title: "Name", cell: (name) => html`<a href="#" id=${name}>${name}</a>` }];
        const show = (names) =>
            render(html`<${Table} columns=${columns} rows=${[...names]} rowKey=${String} />`, box);
        show("abcd");
        box.querySelector("#a").focus();
        return ["bcda", "dabc", "cbad", "adcb"].map((names) => (show(names), document.activeElement.id));
    }"""
    assert page.evaluate(rotate) == ["a"] * 4


def test_slow_operations_go_on_after_a_dialog_and_keep_the_focus(page, cluster):
    """Each answer has only new ones, as under load. Escape gives the focus back to the row, which stays."""
    numbers = itertools.count(1)

    def answer(route):
        operation = {"kind": "put", "node": 1, "durationUs": 1000 * next(numbers)}
        route.fulfill(json={"operations": [operation]})

    page.clock.install()
    page.route("**/ListSlowOperations", answer)
    page.goto(cluster.url("slow"))
    page.get_by_role("button", name="Put").last.press("Enter")
    opened = page.get_by_role("dialog").get_by_role("heading").inner_text().removeprefix("Put took ")
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_be_hidden()
    durations = page.locator('td[data-label="Duration"]')
    for _ in range(2):
        newest = durations.first.inner_text()
        page.clock.fast_forward(3000)
        expect(durations.first).not_to_have_text(newest)
    expect(page.locator('tr:has(:focus) td[data-label="Duration"]')).to_have_text(opened)


def test_text_that_is_slow_to_lay_out_is_cut_sooner(page, cluster):
    """All of a large value in Hebrew would freeze the tab for many seconds."""
    page.goto(cluster.url("nowhere"))
    expand = """async (value) => {
        const { html, render, Text } = await import("./console/kit.js");
        const box = document.createElement("div");
        render(html`<${Text} block value=${value.repeat(150_000)} />`, box);
        box.querySelector("button").click();
        await new Promise(requestAnimationFrame);
        return box.querySelector(".muted").textContent.trim();
    }"""
    assert page.evaluate(expand, "a") == "50,000 more characters"
    assert page.evaluate(expand, "\u05d0") == "130,000 more characters"


def test_a_hidden_tab_makes_no_calls(page, cluster):
    """Not in an hour. When it is shown again it calls at once, and its data is old until the answer."""
    page.clock.install()
    open_overview(page, cluster)
    hide = """async (hidden) => {
        Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    page.evaluate(hide, True)
    page.clock.run_for(200)
    page.evaluate(
        "() => { window.calls = 0; const real = fetch; fetch = (...all) => (calls++, real(...all)); }"
    )
    page.clock.fast_forward("01:00:00")
    page.clock.run_for(3000)
    assert page.evaluate("calls") == 0
    page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 60)  # or the call would time out
    held = []
    page.route("**/GetStatus", lambda route: held.append(route))  # noqa: PLW0108 - it must be a function
    with page.expect_request("**/GetStatus"):
        page.evaluate(hide, False)
    expect(health(page)).to_have_text("Not known")
    expect(page.locator(".old-mark").first).to_contain_text(re.compile("As of .* Updating"))
    page.unroute("**/GetStatus")
    page.clock.resume()
    expect(health(page)).to_have_text("Healthy")


def test_a_page_that_is_left_frees_its_memory(page, cluster):
    """Elements and listeners do not pile up, also not those of charts. The last page may linger."""
    open_overview(page, cluster)
    tools = page.context.new_cdp_session(page)
    tour = """async (rounds) => {
        const frame = () => new Promise(requestAnimationFrame);
        for (let round = 0; round < rounds; round++) {
            location.hash = "#/overview";
            while (!document.querySelector("canvas")) await frame();
            location.hash = "#/nowhere";
            while (document.querySelector("canvas")) await frame();
        }
    }"""

    def alive():
        tools.send("HeapProfiler.collectGarbage")
        counters = tools.send("Memory.getDOMCounters")
        return counters["nodes"] + counters["jsEventListeners"]

    with_overview = alive()
    page.evaluate(tour, 10)
    eventually(lambda: alive() < 2 * with_overview, "ten closed overviews hold less than two open")


def test_any_bytes_survive_the_address_and_the_shell(page, cluster):
    """Also those that are not UTF-8."""
    page.goto(cluster.url("nowhere"))
    key = "77u//yUyNSYjPSsgAO2ggPCfmIDD"
    through_address = """async (key) => {
        const { base64Of, textOf, setParams } = await import("./console/kit.js");
        const { route } = await import("./console/core/router.js");
        setParams({ key: textOf(key) });
        return base64Of(route.value.params.key);
    }"""
    assert page.evaluate(through_address, key) == key
    words = [ODD, "it's $HOME `id` !1 *", "a\nb\\'", "~", "é", ""]
    quote = (
        "(words) => import('./console/kit.js').then(({ format }) => words.map(format.shellWord).join(' '))"
    )
    printed = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {page.evaluate(quote, words)}"])
    assert printed.decode().split("\0")[:-1] == words
