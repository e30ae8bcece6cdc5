"""The pages of rollouts, groups and jobs, and what each kind of job shows elsewhere. All of them are real."""

import json
import re
from types import SimpleNamespace
from urllib.error import HTTPError

import msgspec
import psycopg
import pytest
from holdfast._shared.job_keys import JOBS_NAMESPACE, STATUSES
from holdfast._shared.jobs.records import Progress, Status
from holdfast_cli.tools.dev.mosquitto import HOST, PROGRAM
from playwright.sync_api import expect

from examples.settings_service.postgres import IS_INSTALLED, Postgres
from tests.console.browser import check_accessibility, unlock
from tests.console.cluster import WebCluster, started
from tests.console.steps import MARKUP, confirm, held_call, press, row
from tests.integration.mqtt_devices import Device, shipped_broker
from tests.integration.process_cluster import eventually

pytestmark = pytest.mark.slow

BIG = 2**63 - 1


@pytest.fixture
def page(shared_page):
    return shared_page


def test_a_rollout_is_steered_and_a_bad_one_stops(page, node):
    """Looking at its canary is no fetch. A job that no worker can run still shows its lag."""
    node.update("canary", reported={"firmware": "1"})
    node.run("rollout start bad firmware=2.6.0 --device canary --deadline 100ms -n fleet")
    page.goto(node.url("rollouts"))
    page.get_by_role("link", name="bad", exact=True).click()
    expect(page.get_by_role("img", name="unknown 1")).to_be_visible()
    unlock(page)
    for action, state in (("Pause", "paused"), ("Resume", "running")):
        press(page, action)
        page.get_by_role("dialog").get_by_role("button", name=action).click()
        expect(page.locator(".page-title .badge")).to_have_text(state)

    node.run("write-behind create notes --prefix note/ --table notes -n cache --no-wait")
    node.put(b"note/1", b"")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", "cache/notes").locator("[data-label=Lag]")).to_contain_text(
        re.compile(r"\d m?s")
    )
    expect(row(page, "Jobs", "fleet/bad")).to_contain_text("rollout")
    expect(row(page, "Workers", "rollout")).to_be_visible()
    page.goto(node.device_url("canary"))
    expect(page.get_by_text("A rollout waits for this device")).to_be_visible()
    assert node.document("canary")["unfetched"]
    expect(row(page, "History", "desired")).to_contain_text("rollout bad")
    press(page, "Change firmware")
    expect(page.get_by_role("dialog")).to_contain_text("The rollout bad has set this")

    page.goto(node.url("rollouts?namespace=fleet&name=bad"))
    expect(page.get_by_role("img", name="Devices over time")).to_be_visible()
    node.call("Devices/Sync", namespace="fleet", device="canary")
    expect(page.get_by_text("It has aborted by itself")).to_be_visible()
    expect(row(page, "Devices", "canary")).to_contain_text("silent since it fetched")
    check_accessibility(page)

    node.run("rollout start unwanted level=1 --device canary -n fleet")
    page.goto(node.url("rollouts?namespace=fleet&name=unwanted"))
    press(page, "Abort")
    page.get_by_role("dialog").get_by_role("button", name="Abort").click()
    expect(page.locator(".page-title .badge")).to_have_text("aborted")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", "fleet/bad").locator(".badge")).to_have_text("ended")


def test_a_job_that_can_store_wrong_rows_is_marked(page, node):
    """The status is written as a worker does for a job of 0.3.0."""
    node.run("write-behind create old --prefix old/ --table old -n cache --no-wait")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", "cache/old").locator(".badge")).to_have_text(["waiting"])

    progress = Progress(details={"unsafe": ["a removal cascades into table orders", MARKUP]})
    status = Status(phase="running", generation=1, worker="w", since_ms=0, updated_ms=0, progress=progress)
    node.put(f"{STATUSES}cache/old".encode(), msgspec.json.encode(status), JOBS_NAMESPACE)
    page.reload()
    expect(row(page, "Jobs", "cache/old").locator(".badge")).to_have_text(["waiting", "unsafe"])
    expect(row(page, "Jobs", "cache/old")).to_contain_text(f"cascades into table orders. {MARKUP}")
    check_accessibility(page)


def test_a_rollout_is_steered_only_as_the_user_has_seen_it(page, node):
    """A double click does not answer the next question too. A dialog follows what happens meanwhile."""
    node.update("twice", reported={"level": 0})
    node.run("rollout start twice level=1 --device twice -n fleet")
    page.goto(node.url("rollouts?namespace=fleet&name=twice"))
    press(page, "Pause")
    press(page, "Unlock for 5 minutes")
    confirm = page.get_by_role("dialog").get_by_role("button", name="Pause")
    sent = []
    page.on("request", lambda request: request.url.endswith("Rollouts/Change") and sent.append(request))
    confirm.dispatch_event("click", {"detail": 2})
    node.call("Rollouts/Change", namespace="fleet", name="twice", action="ACTION_PAUSE")
    expect(page.get_by_text("It is paused now")).to_be_visible()
    expect(confirm).to_be_disabled()
    assert sent == []


def test_a_change_gets_a_minute_and_stays_in_doubt_after_a_later_refusal(page, node):
    node.update("doubt", reported={"level": 0})
    node.run("rollout start doubt level=1 --device doubt -n fleet")
    page.goto(node.url("rollouts?namespace=fleet&name=doubt"))
    press(page, "Pause")
    press(page, "Unlock for 5 minutes")
    dialog, timeouts = page.get_by_role("dialog"), []
    codes = iter([(503, "unavailable"), (403, "permission_denied")])

    def answer_as_a_proxy(route):
        timeouts.append(route.request.headers["connect-timeout-ms"])
        status, code = next(codes)
        route.fulfill(status=status, json={"code": code, "message": f"the proxy says {status}"})

    page.route("**/*.Rollouts/Change", answer_as_a_proxy)
    for status in (503, 403):
        dialog.get_by_role("button", name="Pause").click()
        expect(dialog).to_contain_text(re.compile(f"may or may not.*proxy says {status}", re.DOTALL))
    assert timeouts == ["60000", "60000"]
    node.run("rollout pause doubt -n fleet")


def test_a_group_is_added_changed_and_deleted_after_a_look_at_the_difference(page, node):
    """Its text stays text, and its numbers exact. The deletion is a rollout that stands, and is undone."""
    for device, site in (("hall-1", MARKUP), ("hall-2", MARKUP), ("hall-3", "other")):
        node.update(device, labels={"the.site": site})
    values, dialog = {"serial": BIG, MARKUP: MARKUP}, page.get_by_role("dialog")
    page.goto(node.url("groups?namespace=fleet"))
    unlock(page)
    press(page, "Add a group")
    for label, text in (("Name", "hall"), ("Values", json.dumps(values)), ("Priority", "5")):
        dialog.get_by_label(label, exact=True).fill(text)
    dialog.get_by_label("Labels").fill(f"the.site={MARKUP}")
    press(page, "At once")
    check_accessibility(page)
    press(page, "Show the difference")
    expect(dialog).to_contain_text(re.compile(f"serial: not set → {BIG}.*at once for 2 members"))
    assert node.synced("hall-1") == {}
    press(page, "Apply")
    expect(row(page, "Values", "serial")).to_contain_text(str(BIG))
    assert (node.synced("hall-1"), node.synced("hall-3")) == (values, {})
    expect(page.locator(".stat-value")).to_have_text(["2", "5"])

    press(page, "Delete")
    expect(dialog).to_contain_text(re.compile(f"2 members lose.*serial: {BIG} → removed"))
    dialog.get_by_role("button", name="Delete").click()
    expect(page.locator(".page-title .badge")).to_have_text("standing")
    expect(page.locator(".page-header").get_by_role("button")).to_have_text(["Undo"])
    assert node.desired("hall-1") == {}
    press(page, "Undo")
    dialog.get_by_role("button", name="Undo").click()
    expect(dialog).to_be_hidden()
    page.get_by_role("link", name="hall", exact=True).click()

    press(page, "Change")
    dialog.get_by_label("Values").fill('{"serial": 1}')
    press(page, "Show the difference")
    expect(dialog).to_contain_text(re.compile(f"serial: {BIG} → 1.*1% of 2 members"))
    node.apply(node.group("hall") | {"values": values | {"theirs": 7}})
    press(page, "Apply")
    expect(dialog).to_contain_text(re.compile("Nothing was changed.*changed meanwhile"))
    press(page, "Cancel")
    press(page, "Show the difference")
    expect(dialog).to_contain_text(re.compile("would overwrite.*theirs: 7 → removed"))
    press(page, "Apply")
    expect(row(page, "Candidates", "rollout")).to_contain_text("serial = 1")
    assert json.loads(node.group("hall")["values"]) == values | {"theirs": 7}
    expect(page.locator("main img")).to_have_count(0)
    check_accessibility(page)
    page.get_by_role("link", name="Show the members").click()
    expect(page.get_by_role("table", name="Devices").get_by_role("link")).to_have_count(2)
    page.go_back()
    row(page, "Candidates", "rollout").get_by_role("link").click()
    press(page, "Abort")
    dialog.get_by_role("button", name="Abort").click()
    expect(page.locator(".page-title .badge")).to_have_text("aborted")


def test_a_change_that_stands_shows_its_rewriting_and_has_no_abort(page, node):
    for number in range(3):
        node.update(f"slow-{number}", reported={"level": 0})
    node.run("rollout start slow level=1 --prefix slow- --standing --canary 100% --rate 0.001 -n fleet")
    page.goto(node.url("rollouts?namespace=fleet&name=slow"))
    expect(page.get_by_text(re.compile("[01] of 3 rewritten"))).to_be_visible()
    expect(page.locator(".page-header").get_by_role("button")).to_have_text(["Pause", "Undo"])
    check_accessibility(page)
    node.run("rollout pause slow -n fleet")


def test_devices_that_keep_an_undone_value_are_named(page, node):
    """The device hangs, so `undone` must not look like a success: on its page, and in the list."""
    node.update("hung", reported={"gain": 1})
    node.run("rollout start hangs gain=99 --device hung --deadline 2s -n fleet")
    page.goto(node.url("rollouts?namespace=fleet&name=hangs"))
    expect(page.get_by_role("img", name="unknown 1")).to_be_visible()
    node.call("Devices/Sync", namespace="fleet", device="hung")
    expect(page.locator(".page-title .badge")).to_have_text("aborted")
    with pytest.raises(HTTPError) as refused:
        node.call("Rollouts/Change", namespace="fleet", name="hangs", action="ACTION_UNDO", ifCreatedMs=1)
    with refused.value as answer:
        assert b"another rollout has the name hangs" in answer.read()
    press(page, "Undo")
    press(page, "Unlock for 5 minutes")
    with page.expect_request("**/*.Rollouts/Change") as sent:
        page.get_by_role("dialog").get_by_role("button", name="Undo").click()
    assert int(sent.value.post_data_json["ifCreatedMs"]) > 1
    expect(page.locator(".page-title .badge")).to_have_text(["undone", "1 kept"])
    assert node.desired("hung") == {"gain": 1}
    expect(page.get_by_text("1 device may still run a value that was taken back")).to_be_visible()
    expect(row(page, "Devices", "hung")).to_contain_text("has not confirmed gain")
    expect(page.locator(".legend .tone-info")).to_have_text("Unknown 1")
    expect(page.locator(".legend .tone-ok")).to_have_count(0)
    check_accessibility(page)
    page.goto(node.url("rollouts"))
    expect(row(page, "Rollouts", "hangs").locator(".badge")).to_have_text(["undone", "1 kept"])


def test_a_device_that_may_still_run_a_deleted_setting_is_not_in_sync(page, node):
    """It has no delta, because the field had no value before the rollout."""
    node.update("stuck", desired={"mode": 1}, reported={"mode": 1})
    node.run("rollout start sticks gain=99 --device stuck -n fleet")
    page.goto(node.url("devices?namespace=fleet&device=stuck"))
    expect(page.locator(".notice")).to_contain_text("waits for this device")
    node.call("Devices/Sync", namespace="fleet", device="stuck")
    node.call("Rollouts/Change", namespace="fleet", name="sticks", action="ACTION_UNDO")
    expect(page.locator(".page-title .badge")).to_have_text("unconfirmed")
    expect(page.locator(".notice")).to_contain_text("has not confirmed gain")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", "fleet/sticks").locator("[data-label=Progress]")).to_have_text(
        "taking the change back"
    )


def test_an_automatic_abort_is_confirmed_and_its_undo_has_its_own_verdicts(page, node):
    """A worker runs all the time, so the page must never miss one."""
    node.update("frail", reported={"gain": 1})
    node.run("rollout start frail gain=99 --device frail --deadline 100ms -n fleet")
    page.goto(node.url("rollouts?namespace=fleet&name=frail"))
    expect(page.get_by_role("img", name="unknown 1")).to_be_visible()
    node.call("Devices/Sync", namespace="fleet", device="frail")
    expect(page.locator(".page-title .badge")).to_have_text("aborted")

    def is_finding():
        findings = node.call("Cluster/GetStatus").get("findings", [])
        return any((each["kind"], each.get("job")) == ("rollout-aborted", "frail") for each in findings)

    eventually(is_finding, "the finding")
    unlock(page)
    confirm(page, "Abort")
    expect(page.locator(".page-header").get_by_role("button")).to_have_text(["Undo"])
    eventually(lambda: not is_finding(), "the end of the finding")

    with page.expect_response("**/*.Rollouts/Change") as answer:
        confirm(page, "Undo")
    assert "problem" not in answer.value.json()["rollout"]
    expect(page.locator(".stat dt")).to_have_text(
        [f"{each} after the undo" for each in ("Good", "Unknown", "Bad")]
    )
    expect(page.get_by_text("Before the undo, it had aborted by itself")).to_be_visible()
    expect(page.locator(".page-title .badge").first).to_have_text("undone")
    page.goto(node.url("rollouts"))
    expect(row(page, "Rollouts", "frail")).to_contain_text("Verdicts of the undo")


def test_an_abort_that_comes_too_late_is_no_success(page, node):
    """The change passes its last stage while the call is on its way."""
    node.update("late-1", reported={"level": 0})
    options = "--prefix late- --standing --canary 1 --soak 0s --mute-firmware"
    node.run(f"rollout start late level=1 {options} -n fleet")
    page.goto(node.url("rollouts?namespace=fleet&name=late"))
    expect(page.get_by_role("img", name="unknown 1")).to_be_visible()
    unlock(page)
    with held_call(page, "Rollouts/Change") as held:
        confirm(page, "Abort")
    node.update("late-1", reported=node.synced("late-1"))
    expect(page.locator(".page-title .badge")).to_have_text("standing")
    held[0].continue_()
    expect(page.get_by_role("dialog")).to_contain_text(re.compile("Nothing was changed.*stands"))
    assert node.synced("late-2") == {"level": 1}


def test_a_group_has_its_present_size_among_jobs_and_rollouts(page, node):
    """A job that runs stands before those that have ended."""
    node.update("crowd-0", reported={"level": 0})
    (name,) = node.apply({"name": "crowd", "selection": {"prefix": "crowd-"}, "values": {"level": 1}})
    node.run("rollout start growing gain=1 --prefix crowd- --canary 1 -n fleet")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", f"fleet/{name}").locator(".badge")).to_have_text("ended")
    expect(row(page, "Jobs", "fleet/growing")).to_contain_text("0 of 1")
    jobs = page.get_by_role("table", name="Jobs").get_by_role("link").all_inner_texts()
    assert jobs.index("fleet/growing") < jobs.index(f"fleet/{name}")
    for number in (1, 2):
        node.synced(f"crowd-{number}")
    page.goto(node.url("rollouts"))
    expect(row(page, "Rollouts", name)).to_contain_text("group crowd: 3 members")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", f"fleet/{name}")).to_contain_text("group crowd: 3 members")


# ---- jobs with a broker, a database and another cluster ----


@pytest.fixture(scope="module")
def others(node, tmp_path_factory):
    """The broker, the database and the other cluster, which a second worker has as its destinations."""
    if PROGRAM is None or not IS_INSTALLED:
        pytest.skip("needs mosquitto and PostgreSQL")
    home = tmp_path_factory.mktemp("others")
    with (
        shipped_broker(home / "broker") as broker,
        Postgres() as postgres,
        psycopg.connect(postgres.url.replace("+psycopg", ""), autocommit=True) as database,
        started(WebCluster(home / "eu", nodes=1)) as source,
    ):
        ca, cert, key, _ = broker.certificates.client("holdfast-bridge")
        (home / "worker.toml").write_text(f"""
            [destinations.broker]
            broker = "mqtts://{HOST}:{broker.port}"
            tls_ca = "{ca}"
            tls_cert = "{cert}"
            tls_key = "{key}"
            namespaces = ["things"]
            [destinations.shop]
            url = "{postgres.url}"
            namespaces = ["cache", "lamps"]
            follow.lamps = ["lamps"]
            [destinations.eu]
            endpoints = "{source.endpoints}"
            namespaces = ["copy"]
        """)
        worker = node.background(f"worker --config {home / 'worker.toml'}")
        eventually(lambda: "broker" in str(node.call("Cluster/ListJobs").get("workers")), "the worker")
        yield SimpleNamespace(broker=broker, database=database, source=source)
        worker.terminate()
        worker.wait()


def test_mqtt_connections_are_shown_selected_and_forgotten_with_their_bridge(page, node, others):
    """A rejection stays text. The page notices the end of the bridge, which changes no document."""
    node.run("namespace create things --noevict --replicas 1")
    node.run("mqtt create --to broker -n things")
    with Device(others.broker, "off") as device:
        device.report("1", {"level": 1})
    with Device(others.broker, "on") as device:
        device.report("1", {"level": 1})
        assert device.ask("update", {"state": {MARKUP: {}}, "clientToken": "2"})["code"] == 400
        page.goto(node.url("devices?namespace=things"))
        states = page.get_by_role("table", name="Devices").locator("[data-label=Connection]")
        expect(states).to_have_text(["disconnected", "connected rejected"])
        page.get_by_label("Connection").select_option("last request rejected")
        links = page.get_by_role("table", name="Devices").get_by_role("link")
        expect(links).to_have_text(["on"])
        links.press("Enter")
        expect(page.locator(".notice")).to_contain_text("Its last request was rejected")
        expect(page.locator(".notice")).to_contain_text(MARKUP)
        expect(page.locator(".facts .badge")).to_have_text("connected")
        expect(page.locator("main img")).to_have_count(0)
        check_accessibility(page)
        node.run("job pause mqtt -n things")
        expect(page.locator(".facts")).to_contain_text("unknown")


def test_a_mirror_shows_its_age_and_offers_no_change(page, node, others):
    others.source.run("namespace create copy --noevict --replicas 1")
    others.source.run("device set lamp level=1 -n copy")
    node.run(f"mirror create copy --from {others.source.endpoints} --destination eu")
    page.goto(node.url("devices?namespace=copy"))
    expect(page.locator(".notice")).to_contain_text(re.compile(r"This is a mirror.*up to [\d.]+ m?s old"))
    page.get_by_role("link", name="lamp", exact=True).click()
    others.source.run("device set lamp level=2345 -n copy")
    expect(row(page, "Fields", "level")).to_contain_text("2345")
    expect(page.locator(".notice")).to_contain_text(others.source.endpoints)
    expect(page.get_by_role("button", name=re.compile("Change|Add"))).to_have_count(0)
    page.route("**/*.Cache/Scan", lambda route: route.abort())
    expect(page.locator(".notice")).to_contain_text("possibly old")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", "copy/")).to_contain_text(re.compile("mirror.*running.*eu.*following"))
    page.goto(node.url("namespaces?name=copy"))
    expect(page.locator(".stat").filter(has_text="Mirror's age")).to_contain_text(re.compile(r"\d m?s"))


def test_write_behind_shows_what_waits_and_what_is_set_aside(page, node, others):
    """The deletion of a key says that its row stays, and so it does."""
    others.database.execute("CREATE TABLE users (id integer PRIMARY KEY, name text NOT NULL)")
    node.run("write-behind create users --to shop --prefix user/ --table users --column name -n cache")
    node.put(b"user/1", b'{"name": "Ann"}')
    node.put(b"user/2", b'{"name": null}')
    page.goto(node.url("jobs"))
    job, queue = row(page, "Jobs", "cache/users"), row(page, "Consumers", "write-behind.users")
    expect(job).to_contain_text(re.compile("running.*storing in users.*1 change set aside"))
    expect(queue.locator("[data-label='Set aside']")).to_have_text("1")
    node.run("job pause users -n cache")
    node.put(b"user/3", b'{"name": "Bo"}')
    expect(queue.locator("[data-label=Waiting]")).to_have_text("1")
    expect(job.locator(".badge")).to_have_text("paused")
    check_accessibility(page)

    page.goto(node.url("keys?namespace=cache&key=user/1"))
    unlock(page)
    press(page, "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("its row stays")
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_text("There is no such key")).to_be_visible()
    assert others.database.execute("SELECT * FROM users").fetchall() == [(1, "Ann")]


def test_a_table_that_owns_the_settings_is_named_first(page, node, others):
    """Its deleted rows are listed only on request. Without the job, the settings can be changed again."""
    others.database.execute("CREATE TABLE lamps (id text PRIMARY KEY, level integer, site text)")
    others.database.execute("INSERT INTO lamps VALUES ('hall', 1, 'oslo'), ('gone', 1, 'rome')")
    node.run("namespace create lamps --noevict --replicas 1")
    node.run("follow create lamps --to shop --devices --column level --label site --install -n lamps")
    others.database.execute("DELETE FROM lamps WHERE id = 'gone'")
    page.goto(node.url("devices?namespace=lamps"))
    links = page.get_by_role("table", name="Devices").get_by_role("link")
    expect(links).to_have_text(["hall"])
    page.get_by_label("Deleted rows").select_option("only")
    expect(row(page, "Devices", "gone")).to_contain_text("row deleted")
    page.goto(node.url("jobs"))
    expect(row(page, "Jobs", "lamps/lamps")).to_contain_text(
        re.compile("following lamps.*commits have arrived")
    )

    page.goto(node.url("devices?namespace=lamps&device=hall"))
    expect(page.locator(".notice").first).to_contain_text("The table lamps owns the settings and labels")
    others.database.execute("UPDATE lamps SET level = 2345")
    expect(row(page, "Fields", "level")).to_contain_text(re.compile("2345.*from its row"))
    expect(page.get_by_role("button", name=re.compile("Change|Add|Reset"))).to_have_count(0)
    check_accessibility(page)
    node.run("follow delete lamps --uninstall -n lamps")
    expect(page.get_by_role("button", name="Change level")).to_be_visible()
