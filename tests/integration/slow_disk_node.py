"""A node that cannot finish writing node.json while the file `hold` is beside its data.

It creates the file `held` there when it begins to wait. Its new cluster starts at the floor, as one of the
previous release does.
"""

from __future__ import annotations

import runpy

from holdfast._shared.floor import LEVEL_MIN
from holdfast_node.node import data_directory
from holdfast_node.process import server
from holdfast_node.rpc.placement import upgrade

from tests.integration.process_cluster import eventually

replace_durably = data_directory.replace_durably


def replace_when_released(file, data):
    place = file.parent.parent
    if file.name == data_directory.NODE and (place / "hold").exists():
        (place / "held").touch()
        eventually(lambda: not (place / "hold").exists(), "the test releases the disk")
    replace_durably(file, data)


if __name__ == "__main__":
    server.LEVEL_MAX = LEVEL_MIN
    upgrade.STORE_S = 60.0
    data_directory.replace_durably = replace_when_released
    runpy.run_module("holdfast_node", run_name="__main__")
