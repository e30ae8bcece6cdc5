"""Decides how many nodes run on this host.

With `processes = "auto"`, the first start decides, by the cores, the memory and the disk that it finds. The
folders `process-2`, ... in the data directory store the number, so a directory that was started with a number
keeps that one. A configured number is raised if it would leave out a node that is still a member.

Invariant: once a node of the host exists, the number does not change by itself. Starting fewer nodes would
lose their replicas, and an extra node could only be removed by draining it.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shutil
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from holdfast._shared.text import count_text
from holdfast_raft.platform import operating_system
from holdfast_raft.platform.disk_errors import explain

from holdfast_node.config import NODES_MAX, Config, ConfigError, processes
from holdfast_node.monitoring import memory, spare_cpu
from holdfast_node.node.data_directory import NODE, REMOVED

log = logging.getLogger(__name__)

MEMORY_BYTES: Final = 1536 << 20
"""The memory to allow per node. With less, its logs and buffers would take more than its keys."""
DISK_BYTES: Final = 2 << 30
"""The disk space to allow per node, not counting its keys. See docs/operations/capacity.md."""
KERNEL_SHARE: Final = 8
"""One in this many cores is left for the kernel's network and disk work."""
_HOSTS_MIN: Final = 3
_FOLDER: Final = re.compile(r"process-([1-9][0-9]?)(?:\.reset-.*)?")  # `node reset` appends to the name


class HostCapacity(NamedTuple):
    """The number of nodes that fit on a host, and a description of the limiting resource."""

    nodes: int
    bound: str


def capacity(config: Config, root: Path = Path("/"), cpus: Collection[int] | None = None) -> HostCapacity:
    """Returns how many nodes this host's CPU cores and memory can currently support.

    `cpus` defaults to all CPUs that the process may use.
    """
    cores = len(cpus or operating_system.usable_cpus())
    hosts = max(len(config.nodes), len(config.seeds), _HOSTS_MIN) + 1  # allow for a replacement host
    capacities = [HostCapacity(cores - cores // KERNEL_SHARE, count_text(cores, "core"))]
    if (quota := spare_cpu.quota_cores(root)) is not None:
        capacities.append(HostCapacity(int(quota), f"a CPU quota of {quota:.0%}"))
    if (size := memory.shared_limit_bytes(root)) is not None:
        capacities.append(
            HostCapacity(size // (config.memory_limit_bytes or MEMORY_BYTES), f"{size >> 20} MiB of memory")
        )
    capacities.append(HostCapacity(NODES_MAX // hosts, f"the limit of {NODES_MAX} nodes in a cluster"))
    return _least(*capacities)


def settle(config: Config, fits: HostCapacity, *, shares_certificate: bool) -> Config:
    """Replaces `processes = "auto"` with a number, which the first start stores. Raises ConfigError."""
    if not shares_certificate:
        fits = _least(fits, HostCapacity(1, "a certificate that was issued with --id"))
    try:
        folders = _folders(config.data_dir)
        if not any((folder / NODE).exists() for folder in (config.data_dir, *folders)):
            return _first_start(config, fits, folders)
    except OSError as error:
        raise ConfigError("data_dir", explain(error, str(config.data_dir))) from None
    stored = max(folders.values(), default=1)
    if stored > fits.nodes:
        log.warning(
            "host.too_small processes=%d fit=%d: this host now has %s. All nodes start, because they hold"
            " data. Enlarge the host, or drain and remove the last nodes and delete their folders",
            stored, fits.nodes, fits.bound,
        )  # fmt: skip
    elif stored < fits.nodes:
        log.info(
            "host.has_room processes=%d fit=%d: the data directory keeps its number. To add nodes, start"
            " once with `processes = %d`",
            stored, fits.nodes, fits.nodes,
        )  # fmt: skip
    return replace(config, processes=stored)


def include_existing_nodes(config: Config) -> Config:
    """Increases the configured number of processes to cover every member in the data directory."""
    try:
        folders = _folders(config.data_dir)
    except OSError:
        return config  # the node explains what is wrong with its directory
    members = [
        number
        for folder, number in folders.items()
        if not folder.suffix and os.path.lexists(folder / NODE) and not os.path.lexists(folder / REMOVED)
    ]
    if (needed := max(members, default=1)) <= config.processes:
        return config
    log.warning(
        "host.too_few_processes configured=%d started=%d: process-%d in the data directory holds a node, so"
        " it starts too. To run fewer nodes, drain and remove the last ones first",
        config.processes, needed, needed,
    )  # fmt: skip
    return replace(config, processes=needed)


def _first_start(config: Config, fits: HostCapacity, left_over: dict[Path, int]) -> Config:
    """Chooses the number of processes, and creates a folder for each additional node.

    The folders become durable when the first node creates itself and syncs the data directory.
    """
    if not (config.init or config.join or config.seeds):  # the node refuses the empty directory
        return replace(config, processes=1)
    config.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    free = shutil.disk_usage(config.data_dir).free
    fits = _least(fits, HostCapacity(free // DISK_BYTES, f"{free >> 20} MiB of free disk space"))
    config = replace(config, processes=fits.nodes)
    further = processes.of_host(config)[1:]
    for folder in left_over:  # left by a first start that failed
        with contextlib.suppress(OSError):
            folder.rmdir()
    for node in further:
        node.data_dir.mkdir(mode=0o700, exist_ok=True)
    log.info("host.sized processes=%d: for %s. Later starts keep this number", *fits)
    return config


def _folders(data_dir: Path) -> dict[Path, int]:
    """Returns the folders of the additional processes, with their numbers."""
    names = ((folder, _FOLDER.fullmatch(folder.name)) for folder in data_dir.glob("process-*"))
    return {folder: int(name[1]) for folder, name in names if name}


def _least(*capacities: HostCapacity) -> HostCapacity:
    least = min(capacities, key=lambda each: each.nodes)
    return least._replace(nodes=max(1, least.nodes))
