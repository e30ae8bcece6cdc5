"""The console of three nodes with TLS and rights: behind nginx, and for users who may not see everything."""

import re
import shutil

import pytest
from playwright.sync_api import expect

from tests.certificates import Certificates
from tests.conformance.proxies import proxy
from tests.console.browser import first_words, log_in, tile, unlock
from tests.console.cluster import RightsCluster, started
from tests.integration.process_cluster import eventually

pytestmark = pytest.mark.slow

PUBLIC_NAME = "cache.localhost"  # Chromium resolves all such names to the loopback address


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    home = tmp_path_factory.mktemp("secured")
    certificates = Certificates(home / "certs")
    files = certificates.client("holdfast-node", hosts=("127.0.0.1", "localhost"))
    # The cluster would overwrite them with a certificate that lacks the name that nginx verifies.
    cert, key = (shutil.copy(file, home) for file in (files.cert, files.key))
    settings = {"TLS_CERT_FILE": cert, "TLS_KEY_FILE": key, "WEB_HOSTS": PUBLIC_NAME}
    with started(RightsCluster(home, 3, certificates=certificates, **settings)) as running:
        running.run("namespace create shop --cut m")
        yield running


@pytest.fixture
def nginx_port(cluster, tmp_path):
    """With the manual's configuration, below the path /cache/."""
    if not shutil.which("nginx") and not shutil.which("/usr/sbin/nginx"):
        pytest.skip("nginx is not installed")
    heading = "nginx for the console and JSON"
    with proxy("nginx", cluster, cluster.certificates, tmp_path / "nginx", heading, "/cache") as address:
        yield address.rpartition(":")[2]


def test_the_console_works_behind_a_proxy_until_that_has_no_node(page, cluster, nginx_port):
    """Under a prefix and another name. A change that meets 502 is in doubt, and the page is marked as old."""
    for key in ("first", "second"):
        cluster.run(f"put {key} value -n shop")
    unknown = page.request.get(f"https://127.0.0.1:{nginx_port}/cache/", headers={"Host": "other.localhost"})
    assert (unknown.status, "add it to web.hosts" in unknown.text()) == (403, True)
    console = f"https://{PUBLIC_NAME}:{nginx_port}/cache/"
    page.goto(f"{console}console")
    log_in(page, cluster.token)
    expect(page).to_have_url(console)
    expect(page.get_by_text("3 of 3")).to_be_visible()
    unlock(page)

    def open_deletion(key):
        page.goto(f"{console}#/keys?namespace=shop&key={key}")
        expect(page.get_by_role("heading", name=key)).to_be_visible()
        page.get_by_role("main").get_by_role("button", name="Delete").click()
        return page.get_by_role("dialog").get_by_role("button", name="Delete")

    open_deletion("first").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    with cluster.connect(cluster.token, namespace="shop") as client:
        assert [bool(client.get(key)) for key in ("first", "second")] == [False, True]

    confirm = open_deletion("second")
    for node in cluster.nodes.values():
        node.kill()
    confirm.click()
    expect(page.get_by_role("dialog")).to_contain_text("may or may not have been made")
    page.keyboard.press("Escape")
    expect(first_words(page)).to_contain_text("gets no answer from a node (HTTP status 502)")
    expect(first_words(page).get_by_role("link")).to_have_count(0)
    expect(page.locator(".old-mark").first).to_contain_text("As of")
    cluster.start()
    expect(page.locator(".live")).to_have_text("Live")
    expect(page.locator("pre")).to_have_text("value")


def test_a_monitor_sees_the_sum_of_the_hot_keys_that_it_may_not_read(page, cluster):
    """Three keys get all of the load, each with 80 writes a second. So their sum is the namespace's rate."""
    cluster.run("user create watcher --role monitor")
    token = cluster.run("token create watcher")["secret"]
    cluster.settle()
    load = cluster.background("bench -n shop --keys 3 --rate 720 --get 2 --put 1 --seconds 1h")
    page.goto(cluster.url("namespaces?name=shop"))
    log_in(page, token)
    hot = page.get_by_role("table", name="Hot keys")
    expect(hot.locator('td[data-label="Key"]')).to_have_text(["Keys that you may not read, together"])

    def is_the_whole(kind):
        cells = hot.locator(f'td[data-label="{kind}"]'), tile(page, kind)
        rates = [re.fullmatch(r"([\d.]+)/s", cell.inner_text()) for cell in cells]
        return all(rates) and float(rates[0][1]) == pytest.approx(float(rates[1][1]), rel=0.25)

    eventually(lambda: is_the_whole("Reads") and is_the_whole("Writes"), "the row has all operations")
    page.get_by_role("button", name="Log out").click()
    log_in(page, cluster.token)
    expect(hot.locator('td[data-label="Writes"]')).to_have_text([re.compile(r"^[1-9][\d.]+/s")] * 3)
    load.terminate()
    load.wait()


def test_a_narrow_user_is_told_why_the_cluster_needs_attention(page, cluster):
    """In words that name no node, and count only the user's own shards."""
    token = cluster.user("clerk", "read -n shop --prefix cart/")
    page.goto(cluster.url())
    log_in(page, token)
    expect(page.get_by_text("Your namespaces are available")).to_be_visible()
    expect(page.get_by_text("Only your namespaces are shown.")).to_be_visible()
    cluster.nodes[3].kill()
    expect(first_words(page)).to_have_text(
        "Clients can read and write as usual, although 2 of 2 shards have a replica on a node that does not"
        " answer."
    )
    expect(page.get_by_text("2 of 2 degraded")).to_be_visible()
