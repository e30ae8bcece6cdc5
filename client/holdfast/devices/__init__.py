"""The device document API, `client.devices`, and its result types. See docs/guide/devices.md."""

from holdfast._shared.documents.section import Stamp
from holdfast.devices._client import (
    BlockingDevices,
    BlockingDeviceWatch,
    BlockingFleetWatch,
    Devices,
    DeviceWatch,
)
from holdfast.devices._fleet_watch import FleetWatch
from holdfast.devices._results import (
    Changes,
    Connection,
    Counts,
    Default,
    Desired,
    Device,
    Doubt,
    FleetChange,
    Section,
    Source,
    Updated,
)

__all__ = [
    "BlockingDeviceWatch",
    "BlockingDevices",
    "BlockingFleetWatch",
    "Changes",
    "Connection",
    "Counts",
    "Default",
    "Desired",
    "Device",
    "DeviceWatch",
    "Devices",
    "Doubt",
    "FleetChange",
    "FleetWatch",
    "Section",
    "Source",
    "Stamp",
    "Updated",
]
