"""Checks the Host header, so that a web page cannot reach a server by DNS rebinding."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from typing import Final

_AUTHORITY: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([a-z0-9._-]+))(?::[0-9]{1,5})?")


def is_allowed_host(authority: str, is_own: Callable[[str], bool]) -> bool:
    """Returns whether the authority is an IP address, localhost or one of this server's names.

    Another site can make its own name resolve here, but cannot take over an IP address or localhost.
    """
    parts = _AUTHORITY.fullmatch(authority)
    if parts is None:
        return False
    name = (parts[1] or parts[2]).removesuffix(".")
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name == "localhost" or is_own(name)
    return True
