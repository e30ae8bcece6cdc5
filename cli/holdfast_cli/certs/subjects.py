"""Chooses the common names and file names of device certificates.

Nodes read only the URI in such a certificate.
"""

from __future__ import annotations

import hashlib
import re
from typing import NamedTuple

from holdfast._shared.device_names import USER_NAME
from holdfast_worker.mqtt.topics import spelling

from holdfast_cli.commands import CommandError

COMMON_NAME_BYTES_MAX = 64
BRIDGE = "holdfast-bridge"
"""The user that deploy/mosquitto/holdfast.acl allows to access all shadows."""


class Subject(NamedTuple):
    """The identity in a device's certificate.

    An empty `user` stands for the wildcard user that matches the device's name.
    """

    common_name: str
    user: str
    device: str

    @property
    def suits_broker(self) -> bool:
        return self.common_name == spelling(self.device)

    @property
    def stem(self) -> str:
        """The name of the certificate's files, without the extension.

        The hash distinguishes device names that differ only in case, in special characters, or after the
        point of truncation.
        """
        readable = re.sub("[^A-Za-z0-9]+", "-", self.device)[:47].strip("-") or "device"
        return f"{readable}-{hashlib.sha256(chr(0).join(self).encode()).hexdigest()[:16]}"


def subject_of(user: str, device: str, *, for_broker: bool) -> Subject:
    """Builds the subject of a device's certificate, or raises CommandError for a reserved name.

    A broker needs the device's name as the common name. Otherwise a name that could be mistaken for a user's,
    or that is too long, gets a prefix with a #, which is valid neither for a user nor at a broker.
    """
    name = spelling(device)
    if for_broker and name == BRIDGE:
        raise CommandError(f"a broker lets {BRIDGE} use all shadows: give the device another name")
    if not for_broker and (USER_NAME.fullmatch(name) or len(name.encode()) > COMMON_NAME_BYTES_MAX):
        name = f"device#{name}".encode()[:COMMON_NAME_BYTES_MAX].decode(errors="ignore")
    return Subject(name, user, device)
