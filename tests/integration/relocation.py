"""Starts nodes with a moved or copied data directory."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from holdfast_chaos.cluster.layout import free_ports

from tests.integration.process_cluster import NodeProcess, ProcessCluster


def new_places(cluster: ProcessCluster, *numbers: int) -> dict[str, str]:
    """A free address for each gRPC and HTTP address of these nodes."""
    places = [place for n in numbers for place in (cluster.nodes[n].address, cluster.nodes[n].http)]
    return {old: f"127.0.0.1:{port}" for old, port in zip(places, free_ports(len(places)), strict=True)}


def move(node: NodeProcess, places: dict[str, str]) -> None:
    """Changes the addresses in the configuration for the node's next start."""
    text = re.sub(r'"([^"]*)"', lambda found: f'"{places.get(found[1], found[1])}"', node.config.read_text())
    node.config.write_text(text)
    node.address, node.http = (places.get(place, place) for place in (node.address, node.http))


def copy(cluster: ProcessCluster, number: int, home: Path, places: dict[str, str]) -> NodeProcess:
    """Copies a node's data directory to `home`, with a separate configuration."""
    original = cluster.nodes[number]
    place = home / f"copy-{number}"
    # The node may be running, and note entries that the copy of its WAL lacks.
    shutil.copytree(
        original.config.parent / "data", place / "data", ignore=shutil.ignore_patterns("committed")
    )
    config = place / "config.toml"
    config.write_text(original.config.read_text().replace(str(original.config.parent), str(place)))
    found = NodeProcess(cluster, number, config)
    found.address, found.http = original.address, original.http
    move(found, places)
    return found
