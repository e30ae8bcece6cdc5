"""Metrics: counters and gauges appear under the listed names, with a bounded number of labels."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import pytest
from holdfast.errors import Reason
from holdfast_node.monitoring.histogram import Histogram
from holdfast_node.monitoring.metrics import METRICS, SHARDS_PER_STEP, Metrics, Traffic
from prometheus_client.parser import text_string_to_metric_families

SHARD = {d.name.removeprefix("holdfast_shard_"): 1.0 for d in METRICS if d.name.startswith("holdfast_shard_")}


class Facts:
    def shard_stats(self) -> Iterable[tuple[int, Mapping[str, float | None]]]:
        return [(2, SHARD), (3, {"keys": 7, "staleness_seconds": None})]

    def node_stats(self) -> Mapping[str, float]:
        zeros = ["wal_disk_full", "disk_fault", "feature_level", "insecure"]
        zeros += ["backup_timestamp_seconds", "backup_partial_timestamp_seconds"]
        zeros += ["replicas_stopped", "shards_short_of_replicas", "memory_limit_bytes", "memory_used_bytes"]
        zeros += ["connections", "connections_limit", "disk_free_bytes"]
        zeros += ["uptime_seconds", "restarts", "recent_crashes"]
        zeros += ["tls_expiry_timestamp_seconds", "tls_reload_failed"]
        zeros += ["auth_enabled", "auth_stale", "audit_failing", "audit_dropped_records"]
        zeros += ["other_cluster_nodes", "disk_limit_bytes", "disk_needed_bytes"]
        zeros += ["memory_resident_bytes", "memory_keys_bytes", "memory_keys_limit_bytes", "memory_full"]
        zeros += [f"placement_{name}" for name in ("leading", "quorum", "replicas", "replicas_connected")]
        return {**dict.fromkeys(zeros, 0), "clock_offset_seconds": -0.25}

    def labelled_stats(self) -> Iterable[tuple[str, tuple[int, ...], float]]:
        return [("peer_connected", (1,), 1), ("peer_connected", (3,), 0)]


def page_of(traffic: Traffic) -> str:
    return b"".join(Metrics(traffic, Facts()).exposition()).decode()


def samples(traffic: Traffic) -> dict[tuple[str, tuple[str, ...]], float]:
    page = page_of(traffic)
    return {
        (s.name, tuple(s.labels.values())): s.value
        for family in text_string_to_metric_families(page)
        for s in family.samples
    }


def test_every_listed_metric_is_exposed_and_no_other() -> None:
    traffic = Traffic()
    traffic.failed(Reason.BUSY)
    traffic.called("Get", 0.001)

    exposed = {f.name for f in text_string_to_metric_families(page_of(traffic))}

    assert {name for name in exposed if not name.startswith("process_")} == {d.name for d in METRICS}
    assert "process_cpu_seconds" in exposed


@pytest.mark.parametrize(("many_files", "reported"), [(5, 3), (1, 2)])
def test_many_open_files_are_not_counted_at_every_scrape(tmp_path, monkeypatch, many_files, reported) -> None:
    monkeypatch.setattr("holdfast_node.monitoring.metrics.MANY_FILES", many_files)
    files = tmp_path / "proc/self/fd"
    files.mkdir(parents=True)
    (tmp_path / "proc/stat").write_text("btime 1\n")
    (tmp_path / "proc/self/limits").write_text("Max open files 1024 1024 files\n")
    metrics = Metrics(Traffic(), Facts(), tmp_path)

    for number in range(3):
        (files / str(number)).touch()
        page = b"".join(metrics.exposition()).decode()

    assert f"process_open_fds {reported}.0" in page


def test_no_part_of_the_page_has_more_than_one_metric_of_many_shards() -> None:
    class ManyShards(Facts):
        def shard_stats(self) -> Iterable[tuple[int, Mapping[str, float | None]]]:
            return [(group, SHARD) for group in range(48)]

    lines = [part.count(b'{shard="') for part in Metrics(Traffic(), ManyShards()).exposition()]

    assert (max(lines), sum(lines)) == (48, 48 * len(SHARD))


def test_the_figures_of_many_shards_are_read_in_several_steps() -> None:
    read: list[int] = []

    class ManyShards(Facts):
        def shard_stats(self) -> Iterable[tuple[int, Mapping[str, float | None]]]:
            for group in range(3 * SHARDS_PER_STEP):
                read.append(group)
                yield group, SHARD

    progress = {len(read) // SHARDS_PER_STEP for _ in Metrics(Traffic(), ManyShards()).exposition()}

    assert progress == {0, 1, 2, 3}


def test_counters_show_what_was_counted() -> None:
    traffic = Traffic()
    traffic.reads, traffic.writes, traffic.forwarded = 5, 3, 4
    traffic.failed(Reason.NOT_LEADER, 2)
    traffic.failed(Reason.NOT_LEADER)

    found = samples(traffic)

    assert found["holdfast_operations_total", ("read",)] == 5
    assert found["holdfast_operations_total", ("write",)] == 3
    assert found["holdfast_forwarded_total", ()] == 4
    assert found["holdfast_operation_errors_total", ("NOT_LEADER",)] == 3


def test_only_namespaces_of_the_cluster_have_series() -> None:
    """A request for an unknown name makes none, and those of a deleted namespace go."""
    traffic = Traffic()
    traffic.namespaces.follow({"kept": 1, "deleted": 1}, 0.0)
    for name in ("kept", "deleted", "unknown"):
        traffic.namespaces.of(name).reads.add(0.001, 3)
    traffic.namespaces.follow({"kept": 1}, 0.0)

    found = samples(traffic)

    assert found["holdfast_namespace_operations_total", ("read", "kept")] == 3
    assert not [labels for _, labels in found if {"deleted", "unknown"} & set(labels)]


def test_a_refusal_has_its_reason_and_its_limit() -> None:
    """Other fields make no labels, and redirects and failed conditions are no refusals."""
    traffic = Traffic()
    traffic.namespaces.follow({"shop": 1}, 0.0)
    shop = traffic.namespaces.of("shop")
    shop.refused(Reason.BUSY, "limits.operations_per_s", 2)
    shop.refused(Reason.INVALID, "txn.then.17.key")
    shop.refused(Reason.NOT_LEADER, "")
    shop.refused(Reason.CONDITION_FAILED, "")

    found = {labels: n for (name, labels), n in samples(traffic).items() if "refusals" in name}

    assert found == {("operations_per_s", "shop", "BUSY"): 2, ("", "shop", "INVALID"): 1}


def test_an_unknown_figure_is_left_out() -> None:
    """None means unknown, which differs from zero."""
    found = samples(Traffic())

    assert ("holdfast_shard_staleness_seconds", ("3",)) not in found
    assert found["holdfast_shard_keys", ("3",)] == 7
    assert found["holdfast_clock_offset_seconds", ()] == -0.25
    assert found["holdfast_peer_connected", ("3",)] == 0


def test_a_histogram_counts_each_duration_once() -> None:
    """Buckets are cumulative, and an upper bound belongs to its bucket."""
    histogram = Histogram()
    for seconds in (0.0001, 0.0002, 3.0, 99.0):
        histogram.add(seconds)

    rows, total = histogram.buckets()

    assert rows[0] == ("0.0001", 1.0)
    assert rows[1] == ("0.00025", 2.0)
    assert rows[-1] == ("+Inf", 4.0)
    assert abs(total - 102.0003) < 1e-9
    assert histogram.total == 4
