"""The settings of a bridge, and its topics: PREFIX/DEVICE/shadow/ACTION, as for AWS's classic shadows.

Invariant: a device has one spelling in topics, so a broker's rule for that spelling protects it.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple
from urllib.parse import quote, unquote

KIND: Final = "mqtt"
DEFAULT_PREFIX: Final = "$aws/things"
PREFIX_BYTES_MAX: Final = 256
ACTIONS: Final = ("get", "update", "delete", "sync")
NOBODY: Final = "%"
"""The spelling of no device."""

# What has a meaning in topics, and the characters for which a broker may close the connection.
_NONCHARACTERS: Final = "".join(chr(plane << 16 | last) for plane in range(17) for last in (0xFFFE, 0xFFFF))
_SPECIAL: Final = re.compile(f"[%/+#\0-\x1f\x7f-\x9f\ufdd0-\ufdef{_NONCHARACTERS}]")


def spelling(device: str) -> str:
    """The device's name as a level of a topic."""
    return _SPECIAL.sub(lambda found: quote(found[0], safe=""), device)


class Address(NamedTuple):
    """What the topic of a request says.

    Attributes:
        level: should be the spelling of a device.
        shadow: the name of a named shadow. None: it is the classic one.
    """

    level: str
    action: str
    shadow: str | None = None

    @property
    def device(self) -> str:
        return unquote(self.level)


@dataclass(frozen=True)
class Settings:
    """Of the job. Raises ValueError.

    Attributes:
        allow: what devices may do beyond reading and reporting.
    """

    prefix: str = DEFAULT_PREFIX
    allow: tuple[Literal["desired", "delete"], ...] = ()

    def __post_init__(self) -> None:
        levels = self.prefix.split("/")
        if not self.prefix.isprintable() or not levels[-1] or set(self.prefix) & set("+#"):
            raise ValueError(
                f"the prefix {self.prefix[:80]!r} must be what comes before /DEVICE/shadow in a topic, such"
                f" as '{DEFAULT_PREFIX}': without + and #, and without / at its end"
            )
        if not levels[0]:
            raise ValueError(
                f"the prefix {self.prefix[:80]!r} must not begin with /. If it had a $, use single quotes"
            )
        if levels[0] in {"$SYS", "$share"}:
            raise ValueError(f"the prefix cannot begin with {levels[0]}, which belongs to the broker")
        if (size := len(self.prefix.encode())) > PREFIX_BYTES_MAX:
            raise ValueError(f"the prefix has {size} bytes, at most {PREFIX_BYTES_MAX} are allowed")

    def topic(self, level: str, action: str) -> str:
        return f"{self.prefix}/{level}/shadow/{action}"

    def filters(self) -> list[str]:
        """For all requests. Those to named shadows are taken too, so that they get an answer."""
        return [self.topic("+", named + action) for named in ("", "name/+/") for action in ACTIONS]

    def address_of(self, topic: str) -> Address | None:
        """None: it is no request. The session at the broker may have subscriptions of an earlier prefix."""
        if not topic.startswith(self.prefix + "/"):
            return None
        match topic[len(self.prefix) + 1 :].split("/"):
            case [level, "shadow", action] if action in ACTIONS:
                return Address(level, action)
            case [level, "shadow", "name", shadow, action] if action in ACTIONS:
                return Address(level, action, shadow)
        return None
