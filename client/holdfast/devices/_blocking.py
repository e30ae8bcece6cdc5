"""`client.devices` of a blocking client: each method runs that of `Devices` on the client's event loop."""

from __future__ import annotations

from typing import Any

from holdfast._blocking.adapters import Adapter, WatchAdapter, blocking, iterating, opening
from holdfast.devices._client import Devices, DeviceWatch
from holdfast.devices._fleet_watch import FleetWatch
from holdfast.devices._results import Changes, FleetChange
from holdfast.errors import ClientUnusableError


class BlockingDeviceWatch(WatchAdapter[Changes]):
    """Iterates over `Changes`. Close it, or use it in a `with` statement."""

    def __init__(self, client: Adapter[Any], watch: DeviceWatch) -> None:
        super().__init__(client._thread, watch, client)


class BlockingFleetWatch(WatchAdapter[FleetChange]):
    """Iterates over `FleetChange`. Close it, or use it in a `with` statement."""

    def __init__(self, client: Adapter[Any], watch: FleetWatch) -> None:
        super().__init__(client._thread, watch, client)
        self._thread.run(watch.__aenter__())

    @property
    def point(self) -> str:
        """As `FleetWatch.point`."""
        try:
            return str(self._call(lambda: self._inner.point))
        except ClientUnusableError:  # its loop has ended
            return str(self._inner.point)


class BlockingDevices(Adapter[Devices]):
    """The blocking form of `Devices`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.devices, client)

    update = blocking(Devices.update)
    get = blocking(Devices.get)
    sync = blocking(Devices.sync)
    watch = opening(Devices.watch, BlockingDeviceWatch)
    watch_fleet = opening(Devices.watch_fleet, BlockingFleetWatch)
    list = iterating(Devices.list)
    count = blocking(Devices.count)
    delete = blocking(Devices.delete)
    get_schema = blocking(Devices.get_schema)
    set_schema = blocking(Devices.set_schema)
