"""`holdfast` against a real cluster: its output and exit codes. `holdfast dev` is in test_dev.py."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from holdfast import connect
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.command_line import WITHIN_S, Holdfast, Terminal, end
from tests.integration.other_systems import imitation
from tests.integration.process_cluster import ProcessCluster, eventually, running

pytestmark = pytest.mark.slow

OK, ERROR, USAGE, REFUSED, UNKNOWN = range(5)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("cli"), splits=("m",)) as found:
        yield found


@pytest.fixture
def holdfast(cluster: ProcessCluster) -> Holdfast:
    return Holdfast(cluster.endpoints)


def test_get_reads_what_put_wrote(holdfast: Holdfast, cluster: ProcessCluster) -> None:
    """`put` on one node, `get` on another. The value goes to stdout, everything else to stderr."""
    put = holdfast("put", "device/17/brightness", "80", "--endpoints", cluster.nodes[1].address)
    assert (put.status, put.out.split()[0]) == (OK, "revision")
    get = holdfast("get", "device/17/brightness", "--endpoints", cluster.nodes[3].address)
    assert (get.status, get.out) == (OK, "80\n")
    assert "LINEARIZABLE" in get.err


def test_get_as_json_has_the_documented_fields(holdfast: Holdfast) -> None:
    """`get -o json`: key value revision level served_by applied_index age_ms; key_b64 for binary keys."""
    put = holdfast.json("put", "shape", "v", "--ttl", "1h")
    found = holdfast.json("get", "shape")
    fields = {"key", "value", "revision", "ttl_ms", "level", "served_by", "applied_index", "age_ms"}
    assert set(found) == fields | {"by_lease"}
    assert (found["key"], found["value"], found["revision"]) == ("shape", "v", put["revision"])
    assert found["level"] == "LINEARIZABLE"
    assert found["served_by"] in {1, 2, 3}
    assert 0 < found["ttl_ms"] <= 3_600_000
    holdfast.json("put", "base64:/w==", "base64:/v8=")
    raw = holdfast.json("get", "base64:/w==")
    assert (raw["key_b64"], raw["value_b64"]) == ("/w==", "/v8=")


def test_exit_codes(holdfast: Holdfast) -> None:
    """0 ok, 1 error (no such key), 2 usage, 3 refused. Errors go to stderr, and stdout stays empty."""
    missing = holdfast("get", "no/such/key")
    assert (missing.status, missing.out) == (ERROR, "")
    assert "no/such/key does not exist" in missing.err
    for arguments in (("get",), ("put", "k"), ("get", "k", "--level", "fresh"), ("nonsense",)):
        wrong = holdfast(*arguments)
        assert (wrong.status, wrong.out) == (USAGE, ""), arguments
    holdfast("put", "once", "1")
    refused = holdfast("put", "once", "2", "--if-absent")
    assert (refused.status, refused.out) == (REFUSED, "")
    assert "CONDITION_FAILED" in refused.err
    assert holdfast("get", "once").out == "1\n"
    nowhere = holdfast("get", "k", "-n", "nowhere")
    assert nowhere.status == REFUSED
    assert "nowhere" in nowhere.err
    long_key = holdfast("put", "k" * 1025, "v")
    assert long_key.status == REFUSED
    assert "1024" in long_key.err


def test_a_missing_cluster_is_reported_within_the_timeout(holdfast: Holdfast) -> None:
    """Exit code 3, with the endpoint in the message."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    done = holdfast("put", "k", "v", "--endpoints", address, "--timeout", "1s")
    assert (done.status, done.out) == (REFUSED, "")
    assert address in done.err


def test_cas_and_incr_change_a_key(holdfast: Holdfast) -> None:
    """`cas` only writes at the given revision (exit code 3 otherwise). `incr` prints the result."""
    first = holdfast.json("cas", "c", "0", "one")
    assert holdfast("cas", "c", "0", "two").status == REFUSED
    assert holdfast.json("cas", "c", str(first["revision"]), "two")["revision"] > first["revision"]
    assert holdfast("incr", "n").out == "1\n"
    assert holdfast("incr", "n", "41").out == "42\n"
    assert holdfast.json("incr", "n", "1")["value"] == 43
    assert holdfast("incr", "n", "10", "--max", "50").status == REFUSED
    holdfast("put", "text", "no number")
    wrong = holdfast("incr", "text")
    assert (wrong.status, "WRONG_TYPE" in wrong.err) == (REFUSED, True)


def test_del_prints_the_number_of_deleted_keys(holdfast: Holdfast) -> None:
    """One, none, or all keys with a prefix."""
    for name in ("del/1", "del/2", "del/3"):
        holdfast("put", name, "x")
    assert holdfast.json("del", "del/1", "--previous")["previous"] == "x"
    assert holdfast.json("del", "del/1")["deleted"] == 0
    assert holdfast.json("del", "--prefix", "del/")["deleted"] == 2


def test_scan_prints_keys_in_order_over_all_shards(holdfast: Holdfast) -> None:
    """As key TAB value, as one JSON object per line, or as a count."""
    names = ["a/scan", "l/scan", "m/scan", "z/scan"]
    for name in reversed(names):
        holdfast("put", name, "v")
    rows = [line.split("\t") for line in holdfast("scan").out.splitlines()]
    assert [key for key, _ in rows if key.endswith("/scan")] == names
    text = [key for key, _ in rows if not key.startswith("base64:")]
    assert sorted(text) == text
    lines = holdfast("scan", "m/", "-o", "json").lines()
    assert [line["key"] for line in lines] == ["m/scan"]
    assert {"key", "value", "revision", "ttl_ms", "level", "served_by"} <= set(lines[0])
    assert holdfast("scan", "--start", "l/", "--end", "m/z", "--keys-only").out.splitlines() == names[1:3]
    assert holdfast("scan", "m/", "--count").out == "1\n"


def test_a_session_file_connects_commands(holdfast: Holdfast, tmp_path: Path) -> None:
    """With --session, a later command reads at level SESSION what an earlier one wrote."""
    token = str(tmp_path / "token")
    for number in range(3):
        holdfast("put", "seen", str(number), "--session", token)
        found = holdfast.json("get", "seen", "--session", token)
        assert (found["value"], found["level"]) == (str(number), "SESSION")


def test_txn_is_atomic_and_has_exit_codes(holdfast: Holdfast) -> None:
    """Exit code 1 if a compare is false, 3 for keys in two shards."""
    holdfast("put", "t/a", "1")
    swap = {
        "compares": [{"key": "t/b", "exists": False}],
        "then": [{"put": {"key": "t/b", "value": "new"}}, {"delete": {"key": "t/a"}}],
        "otherwise": [{"get": {"key": "t/b"}}],
    }
    assert holdfast("txn", "-", stdin=json.dumps(swap)).json()["succeeded"] is True
    again = holdfast("txn", "-", stdin=json.dumps(swap))
    assert again.status == ERROR
    assert again.json()["results"][0]["value"] == "new"
    apart = {"then": [{"put": {"key": "a", "value": "1"}}, {"put": {"key": "z", "value": "1"}}]}
    crossing = holdfast("txn", "-", stdin=json.dumps(apart))
    assert (crossing.status, "CROSS_SHARD" in crossing.err) == (REFUSED, True)
    typo = holdfast("txn", "-", stdin='{"thn": []}')
    assert (typo.status, "thn" in typo.err) == (USAGE, True)


def test_watch_prints_changes_and_resumes(holdfast: Holdfast, tmp_path: Path) -> None:
    """`watch --count N --resume FILE` prints N changes, and the next watch continues after them."""
    place = str(tmp_path / "point")
    arguments = ("watch", "w/", "-o", "json", "--resume", place)
    first = holdfast.begin(*arguments, "--count", "2")
    try:
        assert first.stderr is not None
        # The watch starts in the background: write until it has received two changes.
        written = 0

        def ended() -> bool:
            nonlocal written
            holdfast("put", "w/k", str(written))
            written += 1
            return first.poll() is not None

        eventually(ended, "the watch has printed two changes")
    finally:
        done = end(first)
    assert done.status == OK, done
    seen = [int(line["value"]) for line in done.lines()]
    assert seen == [seen[0], seen[0] + 1]
    assert set(done.lines()[0]) >= {"event", "key", "value", "revision"}
    later = holdfast(*arguments, "--count", "1") if written > seen[1] + 1 else None
    if later is None:
        holdfast("put", "w/k", str(written))
        later = holdfast(*arguments, "--count", "1")
    assert [int(line["value"]) for line in later.lines()] == [seen[1] + 1]


def test_a_killed_watch_resumes_after_what_it_printed(holdfast: Holdfast, tmp_path: Path) -> None:
    """The position is stored while the watch runs, not only at its end."""
    place = tmp_path / "point"
    arguments = ("watch", "kw/", "--resume", str(place))
    watching = holdfast.begin(*arguments)
    try:
        eventually(place.exists, "the watch has started")
        revision = holdfast.json("put", "kw/k", "1")["revision"]
        eventually(lambda: f'"revision": {revision},' in place.read_text(), "the position is stored")
    finally:
        end(watching, signal.SIGKILL)
    holdfast("put", "kw/k", "2")

    assert holdfast(*arguments, "--count", "1").out.split() == ["PUT", str(revision + 1), "kw/k", "2"]


def test_watch_ends_cleanly_on_ctrl_c(holdfast: Holdfast) -> None:
    """Exit code 0, with the changes so far on stdout."""
    holdfast("put", "cc/k", "v")
    watching = holdfast.begin("watch", "cc/", "--snapshot")
    try:
        assert watching.stdout is not None
        assert watching.stdout.readline().split() == ["SNAPSHOT", watching_revision(holdfast), "cc/k", "v"]
    finally:
        done = end(watching)
    assert done.status == OK, done
    assert "Traceback" not in done.err


def watching_revision(holdfast: Holdfast) -> str:
    return str(holdfast.json("get", "cc/k")["revision"])


def test_load_reports_bad_lines_and_loads_the_rest(holdfast: Holdfast, tmp_path: Path) -> None:
    """`load` reads JSON Lines and CSV. A bad line is reported by its number."""
    sample = holdfast("sample-settings", "--devices", "20")
    rows = [json.loads(line) for line in sample.out.splitlines()]
    counts = holdfast.json("load", "-", stdin=sample.out)
    assert (counts["loaded"], counts["bad"], counts["refused"]) == (len(rows), 0, 0)
    assert holdfast("get", rows[0]["key"]).out == rows[0]["value"] + "\n"
    table = tmp_path / "settings.csv"
    table.write_text("key,value,ttl\ncsv/1,one,\ncsv/2,two,1h\ncsv/3,three,soon\n" + "k" * 1025 + ",x,\n")
    done = holdfast("load", str(table), "-o", "json")
    assert done.status == ERROR
    assert (done.json()["loaded"], done.json()["bad"]) == (2, 2)
    assert "4" in done.err
    assert "soon" in done.err
    assert holdfast("get", "csv/2").out == "two\n"


def test_load_writes_the_rows_of_a_pipe_as_they_come(holdfast: Holdfast) -> None:
    """The pipe stays open. Ctrl-C then ends the command at once and says how far it came."""
    loading = holdfast.begin("load", "-", stdin=subprocess.PIPE)
    try:
        assert loading.stdin is not None
        loading.stdin.write("pipe/1,on\n")
        loading.stdin.flush()
        eventually(lambda: holdfast("get", "pipe/1").out == "on\n", "the first row is loaded")
        loading.send_signal(signal.SIGINT)
        loading.wait(WITHIN_S)
    finally:
        done = end(loading)
    assert done.status == UNKNOWN, done
    assert "1 row loaded. Loading the file again is safe" in done.err


def test_node_list_and_shard_list_as_json_are_correct(holdfast: Holdfast, cluster: ProcessCluster) -> None:
    """They have the documented fields and the real values."""
    nodes = holdfast.json("node", "list")
    assert all({"id", "address", "http", "zone", "state", "pid", "version"} <= set(node) for node in nodes)
    assert {node["id"]: node["pid"] for node in nodes} == {n: c.pid for n, c in cluster.nodes.items()}
    assert {node["state"] for node in nodes} == {"up"}
    shards = holdfast.json("shard", "list")
    fields = {"shard", "namespace", "start", "end", "epoch", "group", "leader", "replicas", "keys", "bytes"}
    assert all(fields <= set(shard) for shard in shards)
    assert [(shard["start"], shard["end"]) for shard in shards] == [("", "m"), ("m", "")]
    assert [shard["leader"] for shard in shards] == [cluster.leader(s["group"]).number for s in shards]
    whole = holdfast.json("cluster", "status")
    assert (len(whole["nodes"]), len(whole["shards"]), whole["cluster_id"]) == (3, 2, "test")
    assert holdfast.json("cluster", "health")["healthy"] is True
    assert {entry["replicas"] for entry in holdfast.json("cluster", "check")} == {"equal"}
    assert holdfast.json("shard", "locate", "zebra")["group"] == shards[1]["group"]
    for words in (("cluster", "status"), ("shard", "list"), ("node", "list")):
        assert holdfast(*words).status == OK


def test_transfer_leader_returns_when_the_new_leader_leads(
    holdfast: Holdfast, cluster: ProcessCluster
) -> None:
    """Writes continue."""
    group = 2
    target = cluster.leader(group).number % 3 + 1
    holdfast.json("plan", "pause", "--all")  # or the planner balances the leaders again at once
    try:
        done = holdfast("shard", "transfer-leader", str(group), "--to", str(target), "-o", "json")
        assert (done.status, done.json()) == (OK, {"shard": group, "leader": target}), done
        assert cluster.leader(group).number == target
    finally:
        holdfast.json("plan", "resume", "--all")
    assert holdfast("put", "after/transfer", "1").status == OK


def test_load_fails_if_the_cluster_has_evicted_its_keys(holdfast: Holdfast) -> None:
    """The keys that are left and the evicted ones are all that were loaded. Older keys may make room."""
    holdfast("namespace", "create", "small", "--budget", "1MiB", "--eviction", "lru")
    rows = [f"{number},{'x' * 1000}\n" for number in range(2010)]
    done = holdfast("load", "-n", "small", "-", "-o", "json", stdin="".join(rows[:2000]))
    counts, left = json.loads(done.out), int(holdfast("scan", "-n", "small", "--count").out)
    assert (counts["loaded"], counts["evicted"], counts["missing"]) == (2000, 2000 - left, 2000 - left)
    assert (done.status, "holdfast namespace set small" in done.err) == (REFUSED, True)

    more = holdfast.json("load", "-n", "small", "-", stdin="".join(rows[2000:]))
    assert (more["evicted"] > 0, more["missing"]) == (True, 0)


def test_warm_fails_if_the_cluster_has_evicted_its_keys(holdfast: Holdfast) -> None:
    holdfast("namespace", "create", "cramped", "--budget", "1MiB", "--eviction", "lru")
    rows = [f"{number},{'x' * 10_000}\n" for number in range(203)]
    words = "warm", "-n", "cramped", "--file", "-", "--rate", "100000"
    done = holdfast(*words, stdin="".join(rows[:200]))
    assert (done.status, "the cache lacks" in done.err) == (REFUSED, True)
    assert holdfast(*words, stdin="".join(rows[200:])).status == OK


# Whatever could be taken for markup: separators, quotes, line ends, blanks, names of columns, broken text.
AWKWARD = (
    b"a", b"\n", b"\r\n", b"\t", b",", b";", b'"', b"\\", b" ", b"#", b"{", b"[", b"sep=", b"key", b"value",
    b"base64:", b"null", b"0", b"-1e9", "\ufeff".encode(), "\u2028".encode(), "ü🔒".encode(), b"\xff",
    b"\xc3", b"\x00", b"\x1c", b"\x7f",
)  # fmt: skip


def test_scan_and_load_copy_a_namespace_exactly(holdfast: Holdfast, cluster: ProcessCluster) -> None:
    """With binary and empty values and times to live, through a pipe and through a named pipe."""
    random = Random(23)

    def piece() -> bytes:
        return b"".join(random.choices(AWKWARD, k=random.randrange(4)))

    rows = {b"copy/%d" % i + piece(): (piece(), random.choice([None, 3_600_000])) for i in range(300)}
    rows |= {name * 2: (name, None) for name in AWKWARD}
    for target in ("copy", "copy-2"):
        assert holdfast("namespace", "create", target).status == OK

    async def write() -> None:
        async with connect(cluster.endpoints, namespace="default") as client:
            await asyncio.gather(*(client.put(k, v, ttl_ms=ttl) for k, (v, ttl) in rows.items()))

    async def read(namespace: str) -> dict[bytes, tuple[bytes | None, bool]]:
        async with connect(cluster.endpoints, namespace=namespace) as client:
            return {item.key: (item.value, item.ttl_ms > 3_000_000) async for item in client.scan()}

    asyncio.run(write())
    holdfast.shell("holdfast scan -o json | holdfast load -n copy -")
    holdfast.shell("holdfast load -n copy-2 <(holdfast scan -o json)")

    before = asyncio.run(read("default"))
    assert before.items() >= {key: (value, ttl is not None) for key, (value, ttl) in rows.items()}.items()
    assert asyncio.run(read("copy")) == before
    assert asyncio.run(read("copy-2")) == before


def test_the_shell_at_a_terminal(holdfast: Holdfast, tmp_path: Path) -> None:
    """Tab completes a key of the cluster, Ctrl-C ends a command but not the shell, and Ctrl-D leaves."""
    holdfast("put", "terminal/lamp 1", "on")
    with Terminal(holdfast, tmp_path, "shell") as terminal:
        terminal.expect("default>")
        terminal.type("get term\t")
        terminal.expect("'terminal/lamp 1'")
        terminal.type("\r")
        terminal.expect("on\r\n")
        terminal.expect("default>")
        terminal.type("watch terminal/\r")
        terminal.expect("watching")
        terminal.type("\x03")
        terminal.expect("default>")
        terminal.type("\x04")
        assert terminal.process.wait(WITHIN_S) == OK

    lines = (tmp_path / "holdfast" / "history").read_text().splitlines()
    assert lines == ["get 'terminal/lamp 1' ", "watch terminal/"]


def test_pasted_lines_run_in_turn_until_one_fails(holdfast: Holdfast, tmp_path: Path) -> None:
    """After a failed `use`, the next lines would change another namespace than they are meant for."""
    pasted = "# it's two\rput pasted/a 'two\rlines'\rput pasted/b \\\r  2\ruse nowhere\rdel pasted/b\r"
    with Terminal(holdfast, tmp_path, "shell") as terminal:
        terminal.expect("default>")
        terminal.type(f"\x1b[200~{pasted}\x1b[201~\r")
        terminal.expect("1 more pasted line did not run")

    assert [holdfast("get", f"pasted/{key}").out for key in "ab"] == ["two\nlines\n", "2\n"]


ON_WINDOWS = """
put windows/a 1 --session {0}/session
scan windows/
load {0}/rows.csv
warm --database sqlite:///{0}/db --query "SELECT 'windows/c' AS name, 3 AS value" --ttl 1h --state {0}/warm
cluster status
namespace create windows --hashed --noevict
device set lamp mode=eco -n windows
simulate-devices -n windows --devices 2 --duration 100ms
bench --count 10 --keys 10 --warmup 0 --key-prefix windows/bench/
backup create {0}/backups
backup restore {0}/backups -n windows --as windows-2 --dry-run
certs ca --dir {0}/certs
certs client app --dir {0}/certs
context add other --endpoints 127.0.0.1:1
"""


def test_commands_that_use_the_system_work_on_windows(holdfast: Holdfast, tmp_path: Path) -> None:
    """Those with files, signals or processes. Windows is imitated."""
    holdfast.environment |= imitation("win32", tmp_path) | {"HOLDFAST_CONFIG": f"{tmp_path}/config.toml"}
    (tmp_path / "rows.csv").write_text("key,value\nwindows/b,2\n")
    (tmp_path / "db").touch()

    done = holdfast("shell", "--stop-on-error", stdin=ON_WINDOWS.format(tmp_path))

    assert done.status == OK, done.err
