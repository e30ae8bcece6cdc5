"""The command line: output as text and JSON, and exit statuses."""

from __future__ import annotations

import asyncio
import json
import shlex
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result
from holdfast._shared.floor import RELEASE_MIN
from holdfast_chaos.campaign import lines
from holdfast_chaos.cli import campaigns, command_of, nemeses_named, root
from holdfast_chaos.cluster import layout, releases
from holdfast_chaos.history.record import Record
from holdfast_chaos.history.record_file import RecordFile
from holdfast_chaos.runner import RunOptions, header_of
from holdfast_chaos.verdict import Finding, Verdict, conclude

from tests.release import released
from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended

DEMANDS = {"settings": {"demands": {"operations_min": 1}}}


def saved(folder: Path, record: Record) -> Path:
    path = folder / "record.jsonl"
    with RecordFile(path, record.header) as file:
        for event in record.events:
            file.append(event)
    return path


def run(*arguments: Any) -> Result:
    return CliRunner().invoke(root, ["check", *map(str, arguments)])


def good() -> Script:
    return Script().put("a", at=(0, 1), revision=1).get("a", at=(2, 3), revision=1)


def bad() -> Script:
    return good().put("b", at=(4, 5), revision=2).get("a", at=(6, 7), revision=1)


def test_a_valid_record(tmp_path):
    """Exit status 0, with the figures of the checkers."""
    told = run(saved(tmp_path, good().record(**DEMANDS)))

    assert told.exit_code == 0
    assert "register on 3 nodes, no faults, seed 1: VALID" in told.output
    assert "repeat with: again" in told.output


def test_an_invalid_record(tmp_path):
    """Exit status 1, with the operations that show the violation."""
    told = run(saved(tmp_path, bad().record(**DEMANDS)))

    assert told.exit_code == 1
    assert "INVALID" in told.output
    assert "linearizable: k: no order of these" in told.output
    assert "get k LINEARIZABLE -> ok a @1" in told.output


def test_json_output(tmp_path):
    """One document with the header, the verdict, and the checkers' findings."""
    told = run(saved(tmp_path, bad().record(**DEMANDS)), "-o", "json")
    document = json.loads(told.stdout)

    assert told.exit_code == 1
    assert document["verdict"] == "invalid"
    assert document["header"]["workload"] == "register"
    assert {c["checker"]: c["verdict"] for c in document["checkers"]}["linearizability"] == "invalid"


def test_a_missed_rate_is_slow_unless_a_promise_was_broken_too(tmp_path):
    """Exit status 4. Each finding has its own verdict."""
    settings = {"demands": {"operations_min": 1, "rate_min": 1e6}}
    slow = run(saved(tmp_path, good().record(settings=settings)))
    (tmp_path / "both").mkdir()
    both = run(saved(tmp_path / "both", bad().record(settings=settings)), "-o", "json")
    findings = [finding for each in json.loads(both.stdout)["checkers"] for finding in each["findings"]]

    assert (slow.exit_code, both.exit_code) == (4, 1)
    assert "SLOW\nEvery promise was kept" in slow.output
    assert {("linearizable", "invalid"), ("rate", "slow")} <= {(f["rule"], f["verdict"]) for f in findings}


@pytest.mark.parametrize(("seeds", "status"), [(2, 4), (3, 3), (4, 1)])
def test_the_summary_of_seeds_calls_only_violations_broken(tmp_path, capsys, seeds, status):
    late, missing, lost = ([Finding(rule, "")] for rule in ("slow", "too-little", "lost"))
    results = [
        conclude("zoo"),
        conclude("zoo", late=late),
        conclude("zoo", missing=missing),
        conclude("zoo", violations=lost, late=late),
    ]
    for seed, result in enumerate(results[:seeds], 1):
        campaigns._record(tmp_path, seed, result)
    capsys.readouterr()
    with pytest.raises(SystemExit) as ended:
        campaigns._end_waves(lines(tmp_path / "results.jsonl"))
    shown = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    expected = ["slow: seed 2", "void: seed 3", "invalid: seed 4"][: seeds - 1]
    broken = ["lost is broken in 1"] if seeds == 4 else []

    assert ended.value.code == status
    assert sorted(shown) == sorted([f"1 of {seeds} seeds are valid", *expected, *broken])


def test_every_command_that_starts_processes_takes_ports():
    having = {name for name, each in root.commands.items() if any(p.name == "ports" for p in each.params)}

    assert root.commands.keys() - having == {"check", "list", "report"}


@pytest.mark.parametrize("command", ["run", "recover", "rollout"])
@pytest.mark.parametrize(
    ("ports", "says"),
    [
        ("20000", "not a range"),
        ("20010-20000", "not a range"),
        ("80-200", "from 1024 to 55535"),
        ("60000-60100", "from 1024 to 55535"),
        ("20000-20007", "20000-20007 has 8 of the"),
    ],
)
def test_an_unfit_range_of_ports_is_refused_before_anything_starts(tmp_path, command, ports, says):
    told = CliRunner().invoke(root, [command, "--ports", ports, "--out", str(tmp_path / "run")])

    assert (told.exit_code, list(tmp_path.iterdir())) == (2, [])
    assert says in told.output


def test_a_range_whose_ports_are_taken_is_refused(tmp_path):
    """By a server, or by another run that has not started its node yet."""
    first = layout.free_base_port([0, 1])
    with socket.create_server(("127.0.0.1", first + layout.PEERS_ABOVE)):
        for taken in (first, first + layout.PEERS_ABOVE):
            told = started(tmp_path, f"--ports {taken}-{taken + 2}")

            assert told.exit_code == 2
            assert f"({taken} is taken" in told.output


def test_unknown_and_void_are_no_pass(tmp_path):
    """Exit status 3 if the budget was too small, or if too little happened."""
    path = saved(tmp_path, good().record(**DEMANDS))
    (tmp_path / "void").mkdir()

    assert run(path, "--steps", 1).exit_code == 3
    assert run(saved(tmp_path / "void", good().record())).exit_code == 3


@pytest.mark.parametrize("text", ["", "no record\n", '{"record":1}\n'])
def test_an_invalid_file_is_a_usage_error(tmp_path, text):
    """Exit status 2, with the line number."""
    path = tmp_path / "file"
    path.write_text(text)
    told = run(path)

    assert told.exit_code == 2
    assert "line 1" in told.output


def test_a_reply_without_a_request_is_reported(tmp_path):
    """Exit status 2."""
    path = saved(tmp_path, good().record(**DEMANDS))
    lines = path.read_text().splitlines(keepends=True)
    path.write_text("".join([lines[0], *lines[2:]]))

    told = run(path)
    assert told.exit_code == 2
    assert "line 2: process 1 gets a reply without a request in flight" in told.output


def test_an_incomplete_record_is_checked(tmp_path):
    """A killed recorder leaves one. A warning on stderr says that a line was ignored."""
    path = saved(tmp_path, good().record(**DEMANDS))
    path.write_text(path.read_text()[:-5])
    told = run(path)

    assert told.exit_code == 0
    assert "incomplete" in told.stderr


def test_missing_and_binary_files(tmp_path):
    """Exit status 2 for both."""
    (tmp_path / "bytes").write_bytes(b"\xff\xfe\x00")

    assert run(tmp_path / "nothing").exit_code == 2
    assert run(tmp_path / "bytes").exit_code == 2


def test_it_runs_as_a_module():
    """`python -m holdfast_chaos --help`."""
    told = subprocess.run(
        [sys.executable, "-m", "holdfast_chaos", "--help"],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )

    assert "check" in told.stdout


def test_list_shows_what_can_be_run():
    """Workloads with their checkers, nemeses with descriptions, and scenarios with their parts."""
    told = CliRunner().invoke(root, ["list"])

    assert told.exit_code == 0
    for name in ("register", "kill-leader", "quick"):
        assert f"\n  {name} " in told.output


def test_an_unknown_nemesis_is_a_usage_error(tmp_path):
    """Nothing is started."""
    told = CliRunner().invoke(root, ["run", "--nemesis", "kill-leder", "--out", str(tmp_path / "run")])

    assert told.exit_code == 2
    assert "no nemesis 'kill-leder'" in told.output
    assert not (tmp_path / "run").exists()


def test_freeze_excludes_damage(tmp_path):
    """Damaged disks lack data that was synced before. `all` leaves freeze out."""
    words = ["run", "--nemesis", "freeze,wiped-disk,kill-one", "--out", str(tmp_path / "run")]
    told = CliRunner().invoke(root, words)

    assert told.exit_code == 2
    assert "excludes faults that damage disks: wiped-disk" in told.output
    assert "freeze" not in nemeses_named("all", 5)


def test_an_existing_folder_is_refused(tmp_path):
    """It may hold another run's record."""
    told = CliRunner().invoke(root, ["run", "--out", str(tmp_path)])

    assert told.exit_code == 2
    assert f"{tmp_path} exists already" in told.output


def test_a_drain_needs_a_spare_node(tmp_path):
    """Otherwise no node could take the replicas. `all` leaves it out on three nodes."""
    told = CliRunner().invoke(root, ["run", "--nemesis", "drain", "--out", str(tmp_path / "run")])

    assert told.exit_code == 2
    assert "--nodes 4 or more" in told.output
    assert "drain" not in nemeses_named("all", 3)
    assert "drain" in nemeses_named("all", 5)
    assert not (tmp_path / "run").exists()


def test_the_printed_command_repeats_the_run():
    """The command line accepts it, and it means the same run."""
    options = RunOptions(
        "bank", ("kill-leader", "delay"), 5, 40.0, 300.0, 50.0, 9, 4, 7, 2.5, 2, 1.5, ("-m", "a", "b"), 900.0
    )
    words = shlex.split(command_of(options))
    assert words[:4] == ["python", "-m", "holdfast_chaos", "run"]
    context = root.commands["run"].make_context("run", words[4:])  # type: ignore[attr-defined]

    given = {name: context.params[name] for name in ("workload", "nodes", "seconds", "rate", "rate_min")}
    assert given == {name: getattr(options, name) for name in given}
    assert context.params["nemesis"] == "kill-leader,delay"
    assert context.params["program"] == "a b"
    assert (context.params["seed"], context.params["interval"], context.params["side_by_side"]) == (7, 2.5, 2)


def test_a_report_can_be_written_again(tmp_path):
    """Beside the record by default."""
    path = saved(tmp_path, bad().record(**DEMANDS))
    told = CliRunner().invoke(root, ["report", str(path)])

    assert told.exit_code == 0
    assert told.output.startswith("invalid: ")
    assert "<!doctype html>" in (tmp_path / "report.html").read_text()


def test_nodes_that_do_not_start_are_reported_with_their_output(tmp_path):
    """Exit status 3, without a traceback."""
    told = CliRunner().invoke(
        root, ["run", "--nemesis", "kill-one", "--program", "no_such_module", "--out", str(tmp_path / "new")]
    )

    assert told.exit_code == 3
    assert "ended with status 1" in told.output
    assert "No module named no_such_module" in told.output


@pytest.mark.parametrize(
    ("words", "remedy"),
    [
        ("--nemesis move-node", "needs --hosts"),
        ("--nemesis delay --hosts", "leave out --hosts"),
        ("--nemesis replace-ca --hosts --side-by-side 2", "leave out --side-by-side"),
        ("--nemesis upgrade", "needs --release VERSION and --in-order"),
        ("--release no-such-commit", "does not have the commit no-such-commit; the latest release is "),
    ],
)
def test_options_that_do_not_fit_are_refused(tmp_path, monkeypatch, words, remedy):
    """Before anything starts."""
    monkeypatch.setattr("holdfast_chaos.cluster.host_network.isolate", pytest.fail)
    told = CliRunner().invoke(root, ["run", "--out", str(tmp_path / "run"), *words.split()])

    assert told.exit_code == 2
    assert remedy in told.output


def started(folder: Path, words: str) -> Result:
    """The output of a run until its nodes fail to start."""
    arguments = ["run", "--program", "no_such_module", "--nodes", "1", "--out", str(folder / "new")]
    return CliRunner().invoke(root, [*arguments, *words.split()])


@pytest.fixture
def planned(monkeypatch) -> list[RunOptions]:
    """Collects the options of runs instead of starting them."""
    runs: list[RunOptions] = []

    def collect(options: RunOptions, *_: object) -> SimpleNamespace:
        runs.append(options)
        return SimpleNamespace(verdict=Verdict.VALID)

    monkeypatch.setattr("holdfast_chaos.cli.harness._run_and_report", collect)
    return runs


@pytest.mark.parametrize(
    ("words", "limits"),
    [
        ("", (100, 100, 2000)),
        ("--rate 6000", (100, 100, 2000)),
        ("--rate 60 --time 20", (10, 100, 2000)),
        ("--rate 10 --time 20", (1.7, 100, 6000)),
        ("--rate 10 --time 20 --rate-min 0 --recovery-ms 700", (0, 100, 700)),
        ("--rate 2 --time 20 --operations-min 30", (0.3, 30, 30000)),
    ],
)
def test_default_limits_follow_the_rate(tmp_path, planned, words, limits):
    """But they never demand fewer than 100 operations."""
    assert started(tmp_path, words).exit_code == 0
    demands = header_of(planned[0], ()).settings["demands"]
    assert (demands["rate_min"], demands["operations_min"], demands["recovery_ms"]) == limits


def test_each_run_of_a_scenario_has_limits_for_its_own_rate(tmp_path, planned):
    told = started(tmp_path, "--scenario all --time 600 --rate 60")

    assert {(options.rate, options.rate_min) for options in planned} == {(60, 10), (36, 6), (15, 2.5)}
    assert told.stderr.startswith("8 runs, each on a new cluster")


def test_a_run_that_is_too_small_to_count_is_refused(tmp_path, planned):
    told = started(tmp_path, "--rate 2 --time 20")

    assert (told.exit_code, planned) == (2, [])
    assert "needs 100 answers to count: raise --rate or --time" in told.output


def test_a_minimum_above_the_rate_gets_a_warning(tmp_path, planned):
    assert "expect the verdict slow" in started(tmp_path, "--rate 60 --rate-min 100").stderr
    assert planned


def test_the_command_of_a_run_repeats_its_operations_in_flight(tmp_path, planned):
    started(tmp_path, "--in-flight 7")

    assert "--in-flight 7" in command_of(planned[0])
    assert "hands" not in command_of(planned[0])


@pytest.mark.parametrize("release", ["0.6.0", f"{releases.commit_of('latest')}~1"])
def test_a_release_below_the_floor_is_refused_with_the_oldest_that_fits(tmp_path, planned, release):
    released.require(release)
    told = started(tmp_path, f"--release {release}")

    assert (told.exit_code, planned) == (2, [])
    assert f"{release} is older than {RELEASE_MIN}" in told.output


@pytest.mark.parametrize("release", [RELEASE_MIN, "latest", "HEAD"])
def test_a_release_from_the_floor_on_runs_with_leases_and_a_size_limit(tmp_path, planned, release):
    released.require(release)
    started(tmp_path, f"--release {release} --leases --max-mib 8")

    assert [options.release for options in planned] == [release]


def test_a_run_says_beforehand_that_it_will_exceed_its_time(tmp_path):
    told = started(tmp_path, "--nemesis kill-one --time 20 --rest 10 --seed 1")

    assert "The load exceeds --time 20 because" in " ".join(told.stderr.split())


def test_a_finding_shows_an_unmet_condition_as_such(tmp_path):
    script = good().refused("put", "b", at=(4, 5), expect=1, error="CONDITION_FAILED", revision=2)
    told = run(saved(tmp_path, script.record(**DEMANDS)))

    assert "put k b if at 1 -> condition not met @2" in told.output


@pytest.mark.parametrize("keeps", [True, False])
def test_a_campaign_names_only_the_reports_that_it_keeps(tmp_path, monkeypatch, keeps):
    async def one_slow_run(options: RunOptions, folder: Path, _say: object) -> Path:
        clock.monotonic = lambda: 3600.0
        await asyncio.to_thread(folder.mkdir)
        settings = {"seconds": 1, "demands": {"operations_min": 1, "rate_min": 1e6}}
        return saved(folder, good().record(settings=settings))

    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr("holdfast_chaos.cli.harness.time", clock)
    monkeypatch.setattr("holdfast_chaos.cli.harness.run", one_slow_run)
    keep = ["--keep", str(tmp_path / "kept")] if keeps else []
    told = CliRunner().invoke(root, ["campaign", "--results", str(tmp_path / "results.jsonl"), *keep])
    named = [line.split()[1] for line in told.stdout.splitlines() if line.startswith("report: ")]

    assert told.exit_code == 4
    assert named == [str(each) for each in tmp_path.glob("kept/1/report.html")]
    assert len(named) == keeps
