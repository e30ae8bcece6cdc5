"""How many nodes `processes = "auto"` runs."""

from __future__ import annotations

import pytest
from holdfast_node.config import ConfigError
from holdfast_node.process.host_size import HostCapacity, capacity, include_existing_nodes, settle

from tests.one_node import config_of

GIB = 1 << 30
NODES = [{"id": 1, "address": "127.0.0.1:7400"}]
VERSION_1 = {
    "proc/self/cgroup": "2:cpu,cpuacct:/pod\n1:memory:/pod",
    "sys/fs/cgroup/cpu/pod/cpu.cfs_period_us": 100_000,
    "sys/fs/cgroup/cpu/pod/cpu.cfs_quota_us": -1,
    "sys/fs/cgroup/memory/pod/memory.stat": "total_rss 0",
}
VERSION_2 = {
    "proc/self/cgroup": "0::/pod/node",
    "sys/fs/cgroup/pod/node/cpu.max": "max 100000",
    "sys/fs/cgroup/pod/memory.stat": "anon 0",
}


def auto(folder, **raw):
    return config_of(folder / "data", **{"nodes": NODES, "processes": "auto", **raw})


def started(config, fits, *, shares_certificate=True):
    """The number of processes. Then the first node exists."""
    count = settle(config, HostCapacity(fits, "some cores"), shares_certificate=shares_certificate).processes
    (config.data_dir / "node.json").touch()
    return count


@pytest.mark.parametrize(
    ("cores", "files", "nodes"),
    [
        (2, {}, 2),
        (16, {}, 14),
        (128, {}, 16),
        (16, {"proc/meminfo": f"MemTotal: {8 << 20} kB MemAvailable: 1 kB"}, 5),
        (16, VERSION_1, 14),
        (16, {**VERSION_1, "sys/fs/cgroup/cpu/pod/cpu.cfs_quota_us": 350_000}, 3),
        (16, {**VERSION_1, "sys/fs/cgroup/memory/pod/memory.limit_in_bytes": 6 * GIB}, 4),
        (16, {**VERSION_2, "sys/fs/cgroup/pod/cpu.max": "400000 100000"}, 4),
        (16, {**VERSION_2, "sys/fs/cgroup/pod/cpu.max": "50000 100000"}, 1),
        (16, {**VERSION_2, "sys/fs/cgroup/pod/memory.max": 3 * GIB}, 2),
    ],
)
def test_the_tightest_limit_decides(cores, files, nodes, tmp_path):
    """Of affinity, machine, and control groups of both versions, also those above the process."""
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(str(text))

    assert capacity(auto(tmp_path), tmp_path, range(cores)).nodes == nodes


def test_the_first_start_decides(tmp_path, caplog):
    """Neither less room nor more changes the number, nor does the reset of the last node."""
    config = auto(tmp_path)
    assert [started(config, fits) for fits in (2, 8)] == [2, 2]
    assert "too_small" not in caplog.text
    (config.data_dir / "process-2").rename(config.data_dir / "process-2.reset-20260101T000000")

    assert started(config, 1) == 2
    assert "host.too_small processes=2 fit=1: this host now has some cores" in caplog.text


def test_a_directory_of_one_node_keeps_one(tmp_path):
    """So new deployment files change nothing in an existing cluster."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data/node.json").touch()

    assert started(auto(tmp_path), 8) == 1


def test_a_start_that_made_no_node_stores_nothing(tmp_path):
    """One without `init` does not even make the directory: its disk may be missing."""
    settle(auto(tmp_path, init=False), HostCapacity(2, ""), shares_certificate=True)
    assert not (tmp_path / "data").exists()
    settle(auto(tmp_path), HostCapacity(2, ""), shares_certificate=True)

    assert [started(auto(tmp_path), fits) for fits in (1, 2)] == [1, 1]


def test_a_certificate_with_an_id_allows_one_node(tmp_path):
    """A number above 1 is refused with it."""
    assert started(auto(tmp_path), 2, shares_certificate=False) == 1


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        ({"processes": "all"}, 'must be an integer or "auto"'),
        ({"processes": 0}, 'must be 1..64 or "auto"'),
        ({"shared_port": 7500}, "7500 is also another port"),
        ({"shared_port": 7401}, "7401 would be used twice"),
    ],
)
def test_wrong_settings_are_refused(raw, message, tmp_path):
    """Before a number is stored."""
    with pytest.raises(ConfigError, match=message):
        started(auto(tmp_path, **raw), 2)
    assert not list(tmp_path.glob("data/*"))


@pytest.mark.parametrize(("files", "processes"), [([], 2), (["node.json"], 3), (["node.json", "removed"], 2)])
def test_a_lower_number_takes_effect_only_for_nodes_that_were_removed(files, processes, tmp_path):
    config = auto(tmp_path, processes=2)
    (folder := config.data_dir / "process-3").mkdir(parents=True)
    for name in files:
        (folder / name).touch()
    (config.data_dir / "process-4.reset-1").mkdir()
    (config.data_dir / "process-4.reset-1/node.json").touch()

    assert include_existing_nodes(config).processes == processes
