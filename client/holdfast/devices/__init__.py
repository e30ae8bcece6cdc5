"""Device documents: what `client.devices` is and returns. See docs/guide/devices.md."""

from holdfast._shared.documents.section import Stamp
from holdfast.devices._blocking import BlockingDevices, BlockingDeviceWatch
from holdfast.devices._client import Devices, DeviceWatch
from holdfast.devices._results import Changes, Device, Section, Updated

__all__ = [
    "BlockingDeviceWatch",
    "BlockingDevices",
    "Changes",
    "Device",
    "DeviceWatch",
    "Devices",
    "Section",
    "Stamp",
    "Updated",
]
