"""The certificates of devices: their common names and files. Nodes read only the URI in them."""

from __future__ import annotations

import hashlib
import re
from typing import NamedTuple

from holdfast._shared.device_names import USER_NAME
from holdfast_worker.mqtt.topics import spelling

from holdfast_cli.commands import CommandError

COMMON_NAME_BYTES_MAX = 64
BRIDGE = "holdfast-bridge"
"""The user whom deploy/mosquitto/holdfast.acl lets use all shadows."""


class Subject(NamedTuple):
    """The fields of a device's certificate. user: empty for the one that covers the device's name."""

    common_name: str
    user: str
    device: str

    @property
    def suits_broker(self) -> bool:
        return self.common_name == spelling(self.device)

    @property
    def stem(self) -> str:
        """Of its files. The hash keeps names apart that differ in case, in special characters, or late."""
        readable = re.sub("[^A-Za-z0-9]+", "-", self.device)[:47].strip("-") or "device"
        return f"{readable}-{hashlib.sha256(chr(0).join(self).encode()).hexdigest()[:16]}"


def subject_of(user: str, device: str, *, for_broker: bool) -> Subject:
    """Raises CommandError.

    A broker needs the name of the device as the common name. But a node of an earlier release takes that for
    a user, if it can be one. With a # it is no user there, and no device at a broker.
    """
    name = spelling(device)
    if for_broker and name == BRIDGE:
        raise CommandError(f"a broker lets {BRIDGE} use all shadows: give the device another name")
    if not for_broker and (USER_NAME.fullmatch(name) or len(name.encode()) > COMMON_NAME_BYTES_MAX):
        name = f"device#{name}".encode()[:COMMON_NAME_BYTES_MAX].decode(errors="ignore")
    return Subject(name, user, device)
