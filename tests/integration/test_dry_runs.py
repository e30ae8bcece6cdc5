"""A dry run has the verdict of the real run, and a command that goes around a guard warns."""

from __future__ import annotations

import json
import shlex
from typing import NamedTuple

import pytest
from click.testing import CliRunner
from holdfast_chaos.cluster.layout import free_ports
from holdfast_cli.app import root

from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured, variables

pytestmark = pytest.mark.slow

OK, USAGE, REFUSED = 0, 2, 3
JOBS = "holdfast.jobs"
JOB = {"namespace": "shop", "name": "bridge", "kind": "mqtt", "id": "1", "created_ms": 1}
NO_APPLE = {"key": "apple", "exists": False}
NEW_BEE = {"put": {"key": "bee", "value": "1", "if_absent": True}}
AT_MOST_ONE = {"increment": {"key": "apple", "maximum": 1}}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("dry"), nodes=1) as cluster:
        for line in (
            "namespace create shop --noevict --cut m",
            "namespace create small --noevict --max-keys 2",
            "namespace create former --noevict",
            f"namespace create {JOBS}",
            f"put v1/jobs/shop/bridge '{json.dumps(JOB)}' -n {JOBS}",
            "put apple 1 -n shop",
            "put zebra 1 -n shop",
            "device set lamp mode=eco -n former",
        ):
            cluster.run(line)
        cluster.tokens = {
            "admin": cluster.token,
            "reader": cluster.user("reader", "read -n shop", "read -n former"),
            "writer": cluster.user("writer", "write -n shop"),
        }
        yield cluster


def run(cluster, line, stdin="", user="admin"):
    given = {"HOLDFAST_ENDPOINTS": cluster.endpoints, "HOLDFAST_TOKEN": cluster.tokens[user]}
    given |= variables(cluster.tls._asdict())
    words = ["--timeout", "20s", *shlex.split(line)]
    return CliRunner().invoke(root, words, env=given, input=stdin, catch_exceptions=False)


class Case(NamedTuple):
    line: str
    status: int
    stdin: str = ""
    user: str = "admin"


def txn(*keys, **more):
    return json.dumps({"then": [{"put": {"key": key, "value": "1"}} for key in keys], **more})


def steps(branch, *each, **more):
    return json.dumps({branch: each, **more})


def rows(*keys):
    return "key,value\n" + "".join(f"{key},1\n" for key in keys)


CASES = [
    Case("del apple -n shop --if-revision 999", REFUSED),
    Case("del apple -n shop", REFUSED, user="reader"),
    Case("del apple -n shop --remove", REFUSED, user="reader"),
    Case("del --prefix a -n shop", REFUSED, user="reader"),
    Case("del --prefix '' -n shop --paged --confirm other", USAGE),
    Case(f"del --prefix v1/ -n {JOBS}", REFUSED),
    Case("del nothing -n shop", OK),
    Case("del --prefix b -n shop", OK),
    Case("txn - -n shop", REFUSED, txn("ant", "yak")),
    Case("txn - -n shop", REFUSED, txn("ant", compares=[{"key": "zebra", "exists": True}])),
    Case("txn - -n shop", REFUSED, txn("ant"), "reader"),
    Case("txn - -n missing", REFUSED, txn("ant")),
    Case("txn - -n shop", OK, txn("ant"), "writer"),
    Case("txn - -n shop", OK, txn("asp", compares=[{"key": "apple", "exists": True}])),
    Case("txn - -n shop", OK, txn("auk", compares=[{"key": "auk", "revision": 0}])),
    Case("txn - -n shop", REFUSED, steps("then", NEW_BEE, NEW_BEE)),
    Case("txn - -n shop", REFUSED, steps("otherwise", NEW_BEE, AT_MOST_ONE, compares=[NO_APPLE])),
    Case("txn - -n shop", OK, steps("otherwise", AT_MOST_ONE, compares=[{"key": "apple", "exists": True}])),
    Case("txn - -n shop", OK, steps("then", NEW_BEE, *[{"increment": {"key": "bee"}}] * 127)),
    Case("load - -n missing", REFUSED, rows("cat")),
    Case("load - -n shop", REFUSED, rows("cat"), "reader"),
    Case("load - -n small", REFUSED, rows("cat", "dog", "eel")),
    Case("load - -n shop", OK, rows("cat", "yak"), "writer"),
    Case("device import - --merge -n former", REFUSED, "device,desired/mode\nlamp,off\n", "reader"),
    Case("namespace create shop", REFUSED),
    Case("namespace set shop --replicas 1", REFUSED, user="writer"),
    Case(f"namespace set {JOBS} --evict", REFUSED),
    Case("namespace delete shop --confirm shop", REFUSED),
    Case("namespace delete former --confirm shop", USAGE),
    Case("node remove 1", REFUSED),
    Case("node drain 9", REFUSED),
    Case("node cordon nowhere", REFUSED),
    Case("shard split 2 --middle", REFUSED),
    Case("shard merge 2 3", REFUSED),
    Case("shard move 2 --to 9", REFUSED),
    Case("shard transfer-leader 2 --to 1", OK),
    Case("plan cancel 99", REFUSED),
    Case("plan pause balance", REFUSED, user="reader"),
    Case("rollout start bridge level=1 --all -n shop", REFUSED),
]


def content(cluster):
    return [run(cluster, f"scan -n {name}").stdout for name in ("shop", "small", "former", JOBS)]


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.user}: {case.line}")
def test_a_dry_run_changes_nothing_and_has_the_verdict_of_the_real_run(cluster, case):
    before = content(cluster)

    dry = run(cluster, f"{case.line} --dry-run", case.stdin, case.user)

    assert content(cluster) == before
    real = run(cluster, case.line, case.stdin, case.user)
    assert (dry.exit_code, real.exit_code) == (case.status, case.status), (dry.stderr, real.stderr)


@pytest.mark.parametrize(
    ("line", "stdin", "warning"),
    [
        ("txn - -n small", txn("a", "b", "c"), "of at most 2, so they may be refused"),
        ("device import - -n small", "device,desired/on\na,1\nb,1\nc,1\n", "of at most 2, so they may be"),
        ("del apple -n shop --remove --wait", "", "deleted only in the cluster"),
        ("del --prefix '' -n shop --paged", "", "needs --confirm shop"),
    ],
)
def test_a_dry_run_that_has_always_passed_warns_of_what_the_real_run_will_meet(cluster, line, stdin, warning):
    dry = run(cluster, f"{line} --dry-run", stdin)

    assert (dry.exit_code, warning in dry.stderr) == (OK, True), dry.stderr


def test_turning_compression_off_warns_that_a_cache_may_lose_keys(cluster):
    line = "namespace set shop --evict --no-compression --dry-run"

    eventually(lambda: "its caches evict keys" in run(cluster, line).output, "the shards have reported")
    assert "evict keys" not in run(cluster, line.replace("--evict", "")).output


def test_the_dry_run_of_a_range_counts_its_keys_but_says_that_it_needs_pages(cluster):
    """Scripts use it to count."""
    line = "del --start b --end zz -n shop"
    dry = run(cluster, f"{line} --dry-run")

    assert (dry.exit_code, "add --paged" in dry.stderr) == (OK, True)
    assert run(cluster, line).exit_code == REFUSED


@pytest.mark.parametrize(("line", "stdin"), [("load -", rows("cat")), ("txn -", txn("cat"))])
def test_without_a_cluster_a_dry_run_checks_the_file_and_says_so(cluster, line, stdin):
    (port,) = free_ports(1)

    dry = run(cluster, f"{line} --dry-run --endpoints 127.0.0.1:{port} --timeout 200ms", stdin)

    assert (dry.exit_code, "only the file is checked" in dry.stderr) == (OK, True)


@pytest.mark.parametrize("bounds", ["--prefix key", "--start 0", "--end '~'"])
def test_a_range_that_happens_to_hold_all_keys_is_deleted_with_a_warning(cluster, bounds):
    run(cluster, "put key 1")

    for line in (f"del {bounds} --dry-run", f"del {bounds} -o json"):
        done = run(cluster, line)
        assert (done.exit_code, "warning: the range holds all keys of default" in done.stderr) == (OK, True)
    assert "warning" not in run(cluster, f"del {bounds}").stderr


def test_a_range_with_a_neighbour_is_deleted_without_a_warning(cluster):
    run(cluster, "load -", rows("a", "b", "c"))

    for bounds in ("--start c", "--end b"):
        assert "warning" not in run(cluster, f"del {bounds}").stderr
    run(cluster, "del b")


def test_the_lowest_possible_start_needs_a_confirmation_like_an_empty_one(cluster):
    assert run(cluster, "del --start base64:AA==").exit_code == USAGE


def test_taking_a_job_apart_by_hand_warns(cluster):
    run(cluster, "consumer create write-behind.orders -n small")

    for line in ("consumer drop write-behind.orders -n small --discard", f"del v1/jobs/shop/other -n {JOBS}"):
        done = run(cluster, line)
        assert (done.exit_code, "job delete" in done.stderr) == (OK, True)


def test_a_drain_warns_by_id_as_by_host(cluster):
    for name in (1, cluster.nodes[1].address):
        assert "too few nodes are left" in run(cluster, f"node drain {name} --dry-run").stderr
