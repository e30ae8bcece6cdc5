"""The console on both sides of a network partition."""

import re

import pytest
from playwright.sync_api import expect

from tests.console.browser import first_words
from tests.console.cluster import LinkedCluster, started

pytestmark = pytest.mark.slow


def test_a_node_behind_a_partition_speaks_only_for_itself(page, tmp_path):
    """It still serves the console and old data, while the other side goes on writing."""
    with started(LinkedCluster(tmp_path)) as cluster:

        def key(node, query=""):
            return f"http://{cluster.address(node)}/v1/namespaces/default/keys/mode{query}"

        def writes(node, value):
            return page.request.put(key(node), data=value).ok

        assert writes(1, b"before")
        assert page.request.get(key(1)).body() == b"before"
        page.goto(cluster.url(node=1))
        expect(page.locator(".page-title .badge")).to_have_text("Healthy")
        cluster.cut_off(1)

        expect(first_words(page)).to_contain_text(
            "Through node 1, clients can only read possibly old data at the level ANY or SESSION."
        )
        expect(first_words(page)).to_contain_text("if the nodes that it cannot reach are running, they may")
        expect(page.locator(".node-line .badge")).to_have_text(["Up", "Unreachable", "Unreachable"])
        expect(page.locator(".findings")).to_contain_text(f"({cluster.address(2)}) is down or cut off")
        page.get_by_role("link", name="Namespaces", exact=True).click()
        expect(page.get_by_text("Namespaces and their settings may be outdated")).to_be_visible()
        expect(page.locator('td[data-label="Keys"]')).to_have_text("\N{EN DASH}")
        page.get_by_role("link", name="default").click()
        expect(page.get_by_text(re.compile("^≥ 0 · no limit"))).to_be_visible()  # the watches
        page.get_by_role("link", name="Events", exact=True).click()
        expect(page.get_by_text("Events that only these nodes have seen are not known")).to_be_visible()
        expect(page.get_by_text("Node 2 is down or cut off")).to_be_visible()
        page.get_by_role("link", name="Slow operations").click()
        expect(page.get_by_text("The operations of 2 nodes are missing")).to_be_visible()
        expect(page.get_by_text("it is down or cut off")).to_have_count(2)

        page.goto(cluster.url(node=2))
        expect(first_words(page)).to_contain_text(
            "Clients can read and write as usual, although 1 of 1 shard"
        )
        assert (writes(2, b"after"), writes(1, b"lost"), page.request.get(key(1)).ok) == (True, False, False)
        assert page.request.get(key(1, "?level=any")).body() == b"before"

        page.goto(cluster.url(node=1))
        cluster.heal()
        expect(page.locator(".page-title .badge")).to_have_text("Healthy")
        expect(page.locator(".availability")).to_have_count(0)
