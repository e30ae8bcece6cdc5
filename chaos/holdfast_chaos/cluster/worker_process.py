"""`holdfast worker` as a process. It is started, signalled and waited for like a node."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from holdfast_chaos.cluster import layout
from holdfast_chaos.cluster.node_process import NodeProcess

PLAIN_COMMAND: Final = ("-m", "holdfast.cli")
"""Runs the command line as users do."""


class WorkerProcess(NodeProcess):
    """One worker."""

    role = "worker"

    def __init__(
        self,
        number: int,
        home: Path,
        destinations: Mapping[str, Mapping[str, str]],
        environment: Mapping[str, str],
        *,
        command: tuple[str, ...] = PLAIN_COMMAND,
        host: str = "127.0.0.1",
    ) -> None:
        """Writes its configuration, in a new folder below `home`. environment: names its cluster."""
        spec = layout.NodeSpec(number, home / f"worker-{number}", 0, 0, layout.free_ports(1)[0], host)
        spec.folder.mkdir(parents=True)
        spec.config.write_text(
            "".join(
                f"[destinations.{name}]\n" + "".join(f"{k} = {json.dumps(v)}\n" for k, v in settings.items())
                for name, settings in destinations.items()
            )
        )
        super().__init__(spec, (*command, "worker", "--http-address", spec.http_address), environment)
