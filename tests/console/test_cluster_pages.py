"""The pages of nodes, shards, namespaces, plans and slow operations."""

import itertools
import re
import shlex
import time

import pytest
from holdfast.v1.placement_pb2 import Namespace
from playwright.sync_api import expect

from tests.console.browser import check_accessibility, log_in, tile
from tests.console.cluster import WebCluster, started
from tests.console.generated_status import answer_with, generated_status
from tests.integration.process_cluster import eventually

pytestmark = pytest.mark.slow

ODD = "<img src=x>\"'\u202e\x01שבת"
ODD_SHOWN = "<img src=x>\"'\\u202e\\x01שבת"
UNKNOWN = "\N{EN DASH}"


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """Nearly every write is slow here. The namespace shop has two shards, with an odd key between them."""
    with started(WebCluster(tmp_path_factory.mktemp("console"), SLOW_MS="1")) as running:
        running.run("plan pause balance")  # it would move leaders while they are compared
        running.run(f"namespace create shop --cut {shlex.quote(ODD)}")
        yield running


def cells(page, table, column):
    return page.get_by_role("table", name=table).locator(f'td[data-label="{column}"]')


def test_shards_and_nodes_agree_with_the_command_line(page, cluster):
    """A bound with markup and control characters stays text, in the table and on the map."""
    for key in ("1", "a", "b"):
        cluster.run(f"put {key} value -n shop")
    everywhere = cluster.run("shard list")
    shards = [shard for shard in everywhere if shard["namespace"] == "shop"]
    polls = []
    page.on("request", lambda request: request.url.endswith("/GetStatus") and polls.append(request.post_data))
    page.goto(cluster.url("shards?namespace=shop"))
    expect(cells(page, "Shards", "Range")).to_have_text(
        [f"(\N{MINUS SIGN}∞, {ODD_SHOWN})", f"[{ODD_SHOWN}, +∞)"]
    )
    expect(page.locator(".map-bound").last).to_have_text(ODD_SHOWN)
    expect(cells(page, "Shards", "Keys")).to_have_text(["1", "2"])
    expect(cells(page, "Shards", "Size")).to_have_text([f"{shard['bytes']} B" for shard in shards])
    expect(cells(page, "Shards", "Leader")).to_have_text([f"Node {shard['leader']}" for shard in shards])
    page.locator(".map-shard").last.click()
    expect(page.get_by_role("table", name="Replicas").get_by_role("row", name="Leader")).to_contain_text(
        f"Node {shards[-1]['leader']}"
    )
    assert [poll for poll in polls if "withShards" not in poll] == [], "the frame polls beside the page"
    page.goto(cluster.url("nodes"))
    leaders = [sum(shard["leader"] == node for shard in everywhere) for node in (1, 2, 3)]
    expect(cells(page, "Nodes", "Leaders")).to_have_text(list(map(str, leaders)))
    check_accessibility(page)


def test_a_namespace_under_load_shows_its_hot_key_and_slow_operations(page, cluster):
    """The hot key stays text. A slow operation opens and closes by keyboard."""
    load = cluster.background(f"bench --keys 1 --rate 600 --seconds 1h --key-prefix {shlex.quote(ODD)}")
    page.goto(cluster.url("namespaces?name=default"))
    expect(cells(page, "Hot keys", "Key")).to_contain_text([ODD_SHOWN])
    expect(tile(page, "Hit ratio")).to_have_text("100%")
    expect(page.get_by_text(re.compile(r"99% within [\d.]+ [µm]?s"))).to_have_count(2)
    load.terminate()
    load.wait()
    check_accessibility(page)
    page.get_by_role("main").get_by_role("link", name="Slow operations").click()
    opener = page.get_by_role("button", name="Put").first
    opener.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("Disk")
    page.keyboard.press("Escape")
    expect(page.locator("td button:focus")).to_have_count(1)


def test_the_slowest_operation_is_named_although_it_is_not_among_the_latest(page, cluster):
    """Also by `cluster slow`. Both say how many operations they leave out."""
    remembered = []

    def is_pushed_out():
        for node, name in itertools.product(cluster.nodes, ["default", "shop"] * 4):
            page.request.put(f"http://{cluster.address(node)}/v1/namespaces/{name}/keys/a", data=b"value")
        remembered[:] = [
            each["duration_us"] for each in cluster.run("cluster slow --limit 1000")["operations"]
        ]
        return max(remembered[100:], default=0) > max(remembered[:100], default=0)

    eventually(is_pushed_out, "100 operations have followed the slowest", within=120)
    count, slowest_us = len(remembered), max(remembered)
    listed = cluster.run("cluster slow")
    assert (listed["slowest"]["duration_us"], listed["omitted"]) == (slowest_us, count - 20)
    page.goto(cluster.url("slow"))
    expect(page.get_by_text(f"the latest 100 of {count} operations")).to_be_visible()
    write = "(ms) => import('./console/kit.js').then(({ format }) => format.duration(ms))"
    took = f"took {page.evaluate(write, slowest_us / 1000)}"
    page.get_by_role("button", name=f"The slowest of all {count} {took}").click()
    expect(page.get_by_role("dialog")).to_contain_text(took)


def test_plans_are_shown_with_their_reasons(page, cluster):
    """A split that has ended, and the state of each policy. The old id leads to its successors."""
    split = cluster.run(f"shard split {cluster.run('shard list')[0]['group']} --at m")
    old, halves = split["sources"][0]["shard"], [target["shard"] for target in split["targets"]]
    page.goto(cluster.url(f"shards?id={old}"))
    expect(page.get_by_role("main")).to_contain_text(f"is now shards {halves[0]}, {halves[1]}")
    expect(cells(page, "Shards", "Shard")).to_have_text([re.compile(rf"\b{half}$") for half in halves])
    page.goto(cluster.url("shards?id=999"))
    expect(page.get_by_text("No such shard")).to_be_visible()
    page.goto(cluster.url("plans"))
    expect(cells(page, "Plans", "Change")).to_have_text([re.compile(r"Split shard \d+ into \d+ and \d+")])
    expect(cells(page, "Plans", "Reason")).to_have_text(["Requested by an administrator"])
    expect(cells(page, "Policies", "State")).to_have_text(["Idle"] * 3 + ["Paused"] + ["Idle"] * 2)
    expect(page.get_by_role("row", name="Split by size")).to_contain_text("No shard is larger than")


def test_the_overview_shows_past_events_when_it_opens(page, cluster):
    """Later events do not hide three crashes. Texts stay text, and a node without events is named."""
    crash = {"kind": "node-crashed", "text": f"crash {ODD}", "timeMs": 1000, "lastMs": 13_000, "node": 3}
    later = [{"kind": "election", "text": "e", "timeMs": 20_000 + n, "count": 1} for n in range(9)]
    missing = [{"node": 2, "problem": "runs an earlier release"}]

    def events(route):
        asked = route.request.post_data_json
        found = [*later, *({**crash, "node": n, "state": "STATE_ENDED"} for n in (1, 2, 3))]
        found = [each for each in found if each["kind"] in (asked.get("kinds") or [each["kind"]])]
        route.fulfill(json={"events": found[: asked["limit"]], "missingNodes": missing, "nowMs": 3_601_000})

    page.route("**/ListEvents", events)
    old = {"timeMs": round(1000 * (time.time() - 1800)), "rates": {"readsPerS": 777}}
    page.route("**/ListSamples", lambda route: route.fulfill(json={"samples": [old], "stepMs": 30_000}))
    page.goto(cluster.url("overview"))
    row = page.get_by_role("row", name="Crashed").nth(2)
    expect(row).to_contain_text(
        re.compile(f"1 h ago.*crash {re.escape(ODD_SHOWN)}.*Down for 12 s", re.DOTALL)
    )
    page.locator(".u-over").first.hover(position={"x": 1, "y": 20})
    expect(page.locator(".legend").first).to_contain_text("777/s")
    page.get_by_role("link", name="All events").click()
    expect(page.get_by_text("Node 2 runs an earlier release.")).to_be_visible()
    expect(row).to_contain_text(ODD_SHOWN)
    check_accessibility(page)


def test_the_overview_does_not_go_on_scanning_a_large_fleet(page, cluster):
    """It repeats the count that the index serves, but asks only for the first page of the other."""
    status, asked = generated_status(shards=3, nodes=3, namespaces=1), []
    status.namespaces[0].namespace.MergeFrom(Namespace(keys=10**6, eviction="EVICTION_NOEVICT"))
    unfinished = {"total": 9000, "next": "AA==", "scan": {"devices": 9000, "reason": "it is not indexed"}}

    def count(route):
        asked.append(by := route.request.post_data_json.get("by", []))
        route.fulfill(json=unfinished if by else {"total": 999_000 + asked.count([])})

    answer_with(page, status)
    page.route("**/holdfast.v1.Devices/Count", count)
    page.goto(cluster.url("overview"))
    expect(page.get_by_text("Firmware is not counted: it is not indexed.")).to_be_visible()
    expect(page.get_by_text("999,003 devices")).to_be_visible(timeout=60_000)
    assert asked.count(["reported/firmware"]) == 1
    check_accessibility(page)


def test_a_plan_shows_only_what_is_known_of_it(page, cluster):
    """A plan's duration changes only with a new answer. A cancelled plan names no new shard."""
    status = generated_status(shards=3, nodes=3, namespaces=1)
    status.placement_problem, status.placement_age_ms = "it has not answered", 50_000
    status.gathered_ms = 60_000
    source = {"namespace": "shop", "group": 2, "replicas": [{"node": 1}]}
    move = {"kind": "KIND_MOVE", "sources": [source], "targets": [{"group": 9, "replicas": [{"node": 2}]}]}
    status.plans.add(id=1, phase="PHASE_CANCELLING", created_ms=8000, **move)
    answer_with(page, status)
    page.goto(cluster.url("plans"))
    expect(cells(page, "Plans", "Took")).to_have_text(["2 s"])
    expect(cells(page, "Plans", "Change")).to_have_text(["Move shard 2 from node 1 to node 2"])


def test_pages_show_leadership_moving_away_from_a_killed_node(page, cluster):
    """Then the majority is lost: the pages say so, and recover without a reload."""
    shard = cluster.run("shard list")[0]
    victim = shard["leader"]
    viewer, third = (node for node in (1, 2, 3) if node != victim)
    page.goto(cluster.url("shards", node=viewer))
    expect(cells(page, "Shards", "Leader").first).to_have_text(f"Node {victim}")
    cluster.nodes[victim].kill()
    expect(page.locator(".map-shard").first.locator(".moved")).to_be_visible()
    expect(page.get_by_role("log")).to_contain_text(f"the lead has moved from node {victim} to")
    expect(page.locator(".map-lane.down")).to_contain_text(f"Node {victim}")
    check_accessibility(page)
    cluster.nodes[third].kill()
    expect(cells(page, "Shards", "Leader").first).to_have_text("None known")
    page.goto(cluster.url("plans", node=viewer))
    expect(page.get_by_text("No plan is known to be running")).to_be_visible()
    cluster.start()
    expect(page.get_by_role("table", name="Policies")).to_be_visible()


def test_a_thousand_shards_are_all_drawn_and_one_in_trouble_is_found(page, cluster):
    """With 50 nodes and 500 namespaces. The order that the user has chosen survives the next answer.

    The overview says which of its lists are shortened.
    """
    status = generated_status(shards=1000, nodes=50, namespaces=500)
    answer_with(page, status)
    page.goto(cluster.url("shards"))
    rectangles = [
        page.locator(f"path.{kind}").get_attribute("d").count("M") for kind in ("leader", "follower")
    ]
    assert rectangles == [1000, 3000]
    page.locator("th", has_text="Size").locator("button").click()
    status.shards[700].MergeFrom(
        type(status.shards[0])(state="STATE_DEGRADED", bytes=2**30, lag=[0, 12345, -1])
    )
    status.gathered_ms += 1
    answer_with(page, status)
    expect(page.locator('td[data-label="Lag"]').first).to_have_text("≥ 12,345")
    expect(page.locator("path.trouble")).to_have_attribute("d", re.compile("M700 [^M]*$"))
    page.get_by_label("Only with problems").check()
    expect(cells(page, "Shards", "Shard")).to_have_text(["Shard 702"])
    page.goto(cluster.url("namespaces?filter=space-499"))
    expect(cells(page, "Namespaces", "Shards")).to_have_text(["2"])
    page.goto(cluster.url("nodes"))
    expect(cells(page, "Nodes", "Node")).to_have_count(50)

    status.nodes[49].state, status.nodes[49].problem = "STATE_DOWN", "is down or cut off"
    for size, space in enumerate(status.namespaces):
        space.namespace.bytes = size
    for space in status.namespaces[:4]:
        space.namespace.eviction, space.namespace.keys = "EVICTION_NOEVICT", 10**7
    answer_with(page, status)
    rollouts = [{"namespace": "space-0", "name": name} for name in "abc"]
    page.route("**/*.Rollouts/List", lambda route: route.fulfill(json={"rollouts": rollouts}))
    page.goto(cluster.url("overview"))
    expect(page.get_by_text("5 of 50", exact=True)).to_be_visible()
    expect(page.locator(".node-line a")).to_have_text([f"Node {node}" for node in (50, 1, 2, 3, 4)])
    expect(page.get_by_text("The 5 largest of 500.")).to_be_visible()
    largest = [f"space-{number}" for number in range(495, 500)]
    expect(cells(page, "The largest namespaces", "Namespace")).to_have_text(largest)
    expect(page.get_by_text("In the 3 largest of 4 namespaces that never evict")).to_be_visible()
    expect(page.get_by_text("That can read the whole fleet")).to_have_count(3)
    expect(page.get_by_text("The latest 3")).to_be_visible()


def test_what_is_not_known_is_not_shown_as_zero(page, cluster):
    """A sum without a node or shard is a lower bound, and a node that is down has no load.

    A node that has not started yet is not down, and a namespace with a finding is not healthy.
    """
    status = generated_status(shards=4, nodes=3, namespaces=2)
    partial, uncounted = status.namespaces
    partial.rates.reads_per_s, partial.rates.is_partial = 20, True
    partial.namespace.keys, partial.namespace.uncounted_shards = 7, 1
    uncounted.rates.reads_per_s, uncounted.namespace.uncounted_shards = 0, 2
    uncounted.namespace.keys, status.rates.is_partial = 0, True
    down = status.nodes[0]
    down.state, down.problem = down.STATE_DOWN, "is down"
    down.leaders, down.bytes, down.uncounted_shards = 0, 0, 2
    status.nodes[1].disk = "fault"
    status.nodes.add(id=4, expected=True)
    status.placement_problem, partial.severity = "it has not answered", "SEVERITY_WARNING"
    answer_with(page, status)
    page.goto(cluster.url("overview"))
    expect(tile(page, "Nodes up")).to_have_text("2 of 3")
    expect(page.locator(".node-line").get_by_text("%")).to_have_count(0)
    expect(tile(page, "Keys")).to_have_text("≥ 7")
    for view, table in (("overview", "The largest namespaces"), ("namespaces", "Namespaces")):
        page.goto(cluster.url(view))
        expect(cells(page, table, "State")).to_have_text(["Needs attention", "Healthy"])
        expect(cells(page, table, "Reads")).to_have_text(["≥ 20/s", "0/s"])
        expect(cells(page, table, "Keys")).to_have_text(["≥ 7", UNKNOWN])
        expect(cells(page, table, "Hit ratio")).to_have_text([UNKNOWN, UNKNOWN])
    page.goto(cluster.url("nodes"))
    expect(cells(page, "Nodes", "State").nth(1)).to_have_text("Disk fault")
    expect(page.get_by_text("1 unreachable, 1 with a full or faulty disk")).to_be_visible()
    for column in ("Load", "Leaders", "Data"):
        expect(cells(page, "Nodes", column).first).to_have_text(UNKNOWN)
    status.placement_problem, partial.state = "", "STATE_DEGRADED"
    status.availability.summary = "Clients can read and write as usual."
    answer_with(page, status)
    page.goto(cluster.url("overview"))
    expect(page.get_by_text("Needs attention")).to_have_count(1)


def test_pages_explain_missing_permissions(page, rights_cluster):
    """A user who may read some keys of one namespace is told what is missing, and no call is refused."""
    rights_cluster.run("namespace create shop")
    token = rights_cluster.user("clerk", "read -n shop --prefix cart/")
    page.goto(rights_cluster.url("shards"))
    log_in(page, token)
    expect(cells(page, "Shards", "Namespace")).to_have_text(["shop"])
    expect(cells(page, "Shards", "Keys")).to_have_text([UNKNOWN])
    expect(cells(page, "Shards", "Lag")).to_have_text([UNKNOWN])
    shards = {shard["namespace"]: shard["group"] for shard in rights_cluster.run("shard list")}
    for name, text in (("shop", "is now shards"), ("default", "No such shard")):
        rights_cluster.run(f"shard split {shards[name]} --at m")
        page.goto(rights_cluster.url(f"shards?id={shards[name]}"))
        expect(page.get_by_role("main")).to_contain_text(text)
    refused = []
    page.on("response", lambda response: response.status == 403 and refused.append(response.url))
    for view, what in (
        ("nodes", "nodes"), ("plans", "plans"), ("nodes?id=1", "nodes"), ("slow", "slow operations"),
        ("namespaces?name=shop", "its statistics"),
    ):  # fmt: skip
        page.goto(rights_cluster.url(view))
        expect(page.get_by_text(f"You do not have permission to see {what}")).to_be_visible()
    assert refused == []


def test_nodes_and_events_name_their_hosts(cluster, page):
    page.goto(cluster.url("nodes"))
    expect(cells(page, "Hosts", "Host")).to_have_text(["127.0.0.1"])

    page.get_by_role("table", name="Hosts").get_by_role("link", name="Events").click()

    expect(cells(page, "Events", "Host").first).to_have_text("127.0.0.1")
    expect(page.get_by_role("combobox", name="Host")).to_have_value("127.0.0.1")
