"""`holdfast worker` as a process. It is started, signalled and waited for like a node."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from holdfast_chaos.cluster import layout
from holdfast_chaos.cluster.node_process import NodeProcess

PLAIN_COMMAND: Final = ("-m", "holdfast_cli")
"""The Python arguments that run the ordinary command line, as users do."""


class WorkerProcess(NodeProcess):
    role = "worker"

    def __init__(
        self,
        number: int,
        home: Path,
        destinations: Mapping[str, Mapping[str, object]],
        environment: Mapping[str, str],
        *,
        command: tuple[str, ...] = PLAIN_COMMAND,
        host: str = "127.0.0.1",
    ) -> None:
        """Writes the worker's configuration to a new folder under `home`.

        The variables in `environment` tell the worker which cluster to connect to.
        """
        spec = layout.NodeSpec(number, home / f"worker-{number}", 0, 0, layout.free_ports(1)[0], host)
        spec.folder.mkdir(parents=True)
        spec.config.write_text(
            "".join(
                f"[destinations.{name}]\n" + "".join(f"{k} = {json.dumps(v)}\n" for k, v in settings.items())
                for name, settings in destinations.items()
            )
        )
        super().__init__(spec, (*command, "worker", "--http-address", spec.http_address), environment)
