"""The login and narrow rights, on a node with TLS and rights."""

import re

import pytest
from playwright.sync_api import expect

from tests.console.browser import check_accessibility, log_in, unlock

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def support(rights_cluster):
    """The token of a user who may read and write the devices, and do nothing else."""
    rights_cluster.run("namespace create fleet --noevict --replicas 1")
    rights_cluster.run("device set lamp brightness=80 -n fleet")
    return rights_cluster.user("support", "read write -n fleet")


def test_a_token_opens_what_its_user_may_see(page, rights_cluster, support):
    """A wrong one is refused. The right one outlasts a reload, but not the logout."""
    page.goto(rights_cluster.url())
    page.get_by_label("API token").fill("wrong")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("token")
    page.keyboard.press("Escape")
    check_accessibility(page)
    log_in(page, f" {support} ")
    page.reload()
    expect(page.locator(".ring")).to_have_text("1in fleet")
    expect(page.get_by_text("Nodes up")).to_have_count(0)
    expect(page.get_by_role("heading", name="Rollouts")).to_have_count(0)
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("API token")).to_be_focused()
    assert page.evaluate("JSON.stringify([sessionStorage, localStorage, document.cookie])") == '[{},{},""]'
    # Playwright turns off the cache from which the Back button restores pages, with their token.
    with page.expect_event("load"):
        page.evaluate("dispatchEvent(new PageTransitionEvent('pageshow', { persisted: true }))")


@pytest.mark.parametrize("next_user", ["support", "admin"])
def test_an_expired_login_keeps_the_input_for_its_user_only(page, rights_cluster, support, next_user):
    """The page is hidden until the next login, and is read-only after it."""
    page.goto(rights_cluster.url("devices?namespace=fleet&device=lamp"))
    log_in(page, support)
    unlock(page)
    page.get_by_role("button", name="Change brightness").click()
    value = page.get_by_role("dialog", name="Change a setting").get_by_label("Value")
    value.fill("55")
    # The short token is put in place only now, so that a slow machine has time for the steps above.
    short = rights_cluster.run("token create support --ttl 1s")["secret"]
    page.evaluate(
        "(short) => import('./console/core/session.js').then(({ token }) => token.set(short))", short
    )
    expect(page.get_by_role("dialog", name="Log in")).to_contain_text("expired")
    expect(page.get_by_role("heading", name="lamp")).to_be_hidden()

    log_in(page, support if next_user == "support" else rights_cluster.token)
    if next_user == "support":
        expect(value).to_have_value("55")
        page.get_by_role("button", name="Unlock again").click()
    else:
        expect(page.locator(".place")).to_contain_text("admin")
        expect(value).to_have_count(0)


def test_pages_explain_missing_permissions(page, rights_cluster):
    """A reader of two prefixes searches both, is offered no change, and is told what is closed."""
    cluster = rights_cluster
    cluster.run("namespace create towns --hashed --noevict --replicas 1")
    for name in ("oslo-1", "rome-1", "turku-17"):
        cluster.run(f"device set {name} level=1 -n towns")
    token = cluster.user("reader", "read -n towns --prefix oslo-", "read -n towns --prefix turku-")
    page.goto(cluster.url("devices"))
    log_in(page, token)
    expect(page.get_by_text("Your permissions cover the names that begin with: oslo-")).to_be_visible()
    page.get_by_label("or its beginning").fill("-1")
    page.keyboard.press("Enter")
    expect(page.get_by_role("table", name="Similar").get_by_role("link")).to_have_text(["oslo-1", "turku-17"])
    page.get_by_role("link", name="oslo-1").click()
    expect(page.get_by_role("table", name="History")).to_contain_text("level")
    expect(page.get_by_role("button", name=re.compile("Change|Add"))).to_have_count(0)
    cluster.run("put oslo-note hello -n towns")
    page.goto(cluster.url("keys?namespace=towns&pattern=*[e7]"))
    links = page.get_by_role("table", name="Keys").get_by_role("link")
    expect(links).to_have_text(["oslo-note", "turku-17"])
    links.first.click()
    expect(page.locator("pre")).to_have_text("hello")
    expect(page.get_by_text("To record who makes changes")).to_contain_text("changes, run holdfast auth")
    expect(page.get_by_role("button", name=re.compile("Change|Delete"))).to_have_count(0)
    for view, text in (
        ("keys?namespace=towns&pattern=rome*", "You do not have permission to see this"),
        ("devices?namespace=towns&device=rome-1", "You do not have permission to see this"),
        ("rollouts", "You do not have permission to see rollouts"),
        ("jobs", "No jobs"),
        ("users", "read in towns, on keys that begin with oslo-"),
    ):
        page.goto(cluster.url(view))
        expect(page.locator("main")).to_contain_text(text)

    # With the device's own right, even Get would count as its fetch.
    page.goto(cluster.url("devices?namespace=towns&device=oslo-1"))
    page.get_by_role("button", name="Log out").click()
    log_in(page, cluster.user("oslo-1", "device -n towns"))
    expect(page.get_by_text("You do not have permission to see this")).to_be_visible()

    page.goto(cluster.url("users"))
    page.get_by_role("button", name="Log out").click()
    log_in(page, cluster.token)
    expect(page.get_by_role("table", name="Users")).to_contain_text("reader")
    page.get_by_role("link", name="Tokens").click()
    expect(page.get_by_role("table", name="Tokens")).to_contain_text("reader")
    assert token not in page.content()
    check_accessibility(page)


def test_a_reset_names_its_user_beside_the_group(page, rights_cluster, support):
    cluster = rights_cluster
    cluster.run("auth namespace fleet --authors")
    cluster.run("device set lamp tz=own -n fleet")
    group = {"name": "zones", "selection": {"prefix": "lamp"}, "values": '{"tz": "UTC"}'}
    applied = page.request.post(  # the command would wait for a worker
        f"https://{cluster.address(1)}/holdfast.v1.Groups/Apply",
        headers={"Authorization": f"Bearer {cluster.token}"},
        data={"namespace": "fleet", "groups": [group], "stages": {"canaryPercent": 100}},
    )
    assert applied.ok, applied.text()
    page.goto(cluster.url("devices?namespace=fleet&device=lamp"))
    log_in(page, support)
    unlock(page)
    page.get_by_role("button", name="Reset tz").click()
    page.get_by_role("button", name="Reset", exact=True).click()
    authors = page.get_by_role("table", name="History").locator("[data-label=By]")
    expect(authors.first).to_contain_text("support, group zones")

    def add_rollout(route):
        """Names a rollout too, as for a value that is still being tried. That would need a worker."""
        answer = route.fetch().json()
        answer["changes"][0]["rollout"] = "zones-2"
        route.fulfill(json=answer)

    page.route("**/*.Devices/History", add_rollout)
    page.get_by_role("button", name="Desired", exact=True).click()
    expect(authors.first).to_have_text("support, group zones, rollout zones-2")
