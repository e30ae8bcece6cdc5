"""A node on a disk that only keeps synced data: `python -m tests.integration.forgetful_node`.

Takes the arguments of `python -m holdfast_node`. Its WAL and snapshots are on an `UnsyncedDisk` in the
folder `disk` beside the data directory, which contains the node's identity. Signals:

    SIGUSR1  power loss: unsynced bytes are lost and the process ends immediately (the same happens with
             SIGKILL, as the unsynced bytes are its memory)
    SIGUSR2  from now on, syncs succeed but keep nothing (to prove that the tests notice such a disk)

With HOLDFAST_TEST_TORN=SEED, some unsynced sectors and file names survive SIGUSR1.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import uvloop
from holdfast._shared import logs
from holdfast_chaos.node.unsynced_disk import UnsyncedDisk
from holdfast_node.config import load
from holdfast_node.process.server import run

POWER_FAILED = 137


def main() -> None:
    config_file = Path(sys.argv[sys.argv.index("--config") + 1])
    config = load(config_file, os.environ, {"init": True} if "--init" in sys.argv else {})
    place = config.data_dir.with_name("disk")
    place.mkdir(parents=True, exist_ok=True)
    torn = os.environ.get("HOLDFAST_TEST_TORN")
    disk = UnsyncedDisk(place, seed=int(torn or 0))

    def power_off(*_: object) -> None:
        try:
            disk.power_off(torn=torn is not None and not disk.lies)
        finally:
            os._exit(POWER_FAILED)

    def lie(*_: object) -> None:
        disk.lies = True

    signal.signal(signal.SIGUSR1, power_off)
    signal.signal(signal.SIGUSR2, lie)
    logs.set_up(config.log_level, config.log_format)
    uvloop.run(run(config, disk=disk))


if __name__ == "__main__":
    main()
