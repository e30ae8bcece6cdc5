"""`client.devices` of a blocking client: each method runs that of `Devices` on the client's event loop."""

from __future__ import annotations

from typing import Any

from holdfast._blocking.adapters import Adapter, WatchAdapter, blocking, iterating, opening
from holdfast.devices._client import Devices, DeviceWatch
from holdfast.devices._results import Changes


class BlockingDeviceWatch(WatchAdapter[Changes]):
    """Iterates over `Changes`. Close it, or use it in a `with` statement."""

    def __init__(self, client: Adapter[Any], watch: DeviceWatch) -> None:
        super().__init__(client._thread, watch, client)


class BlockingDevices(Adapter[Devices]):
    """The blocking form of `Devices`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.devices, client)

    update = blocking(Devices.update)
    get = blocking(Devices.get)
    sync = blocking(Devices.sync)
    watch = opening(Devices.watch, BlockingDeviceWatch)
    list = iterating(Devices.list)
    delete = blocking(Devices.delete)
    get_schema = blocking(Devices.get_schema)
    set_schema = blocking(Devices.set_schema)
