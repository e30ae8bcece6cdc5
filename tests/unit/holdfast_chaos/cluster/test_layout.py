"""Ports and configuration files of nodes."""

from __future__ import annotations

import socket
import subprocess
import sys
from pathlib import Path

import pytest
from holdfast_chaos.cluster.layout import (
    FIRST_PORT,
    PEERS_ABOVE,
    PORTS,
    free_base_port,
    free_ports,
    initial_config,
    join_config,
    node_specs,
    reserve,
)
from holdfast_node.config import load

pytestmark = pytest.mark.extended

SETTINGS = "[wal]\nsegment_bytes = 8388608\ntotal_bytes_max = 33554432\n"


def test_ports_are_distinct():
    assert len(set(free_ports(12))) == 12


def test_the_port_for_peers_is_free_too():
    """Both ports are unused, and below the range of client ports."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert not reserve(taken.getsockname()[1] - PEERS_ABOVE)

    assert all(FIRST_PORT <= port < FIRST_PORT + PORTS <= 32_768 - PEERS_ABOVE for port in free_ports(20))


def test_another_process_does_not_get_a_reserved_port():
    """Although nothing listens on it."""
    base = free_base_port([0, 100])
    script = f"from {reserve.__module__} import reserve; print(reserve({base}), reserve({base + 100}))"

    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "False False\n"


def test_a_node_listens_behind_its_proxy(tmp_path: Path) -> None:
    """Others know the address of its proxy; the node listens at its own."""
    everyone = node_specs(tmp_path, 3)
    file = tmp_path / "config.toml"
    file.write_text(initial_config(everyone[1], everyone, ("k5",), SETTINGS))
    config = load(file)

    assert config.address == everyone[1].address
    assert [entry.address for entry in config.nodes] == [spec.public_address for spec in everyone]
    assert next(entry.address for entry in config.nodes if entry.id == 2) == everyone[1].public_address
    assert config.namespaces[0].splits == (b"k5",)
    assert config.wal_segment_bytes == 8 << 20


def test_a_node_joins_through_a_proxy(tmp_path: Path) -> None:
    """It advertises the address of its own proxy."""
    first, second = node_specs(tmp_path, 2)
    file = tmp_path / "config.toml"
    file.write_text(join_config(second, first, SETTINGS))
    config = load(file)

    assert (config.join, config.advertise) == (first.public_address, second.public_address)
    assert config.address == second.address
