"""The settings of a bridge, and its topics: PREFIX/DEVICE/shadow/ACTION, as for AWS's shadows.

A named shadow, PREFIX/THING/shadow/name/SHADOW/ACTION, is the device THING/SHADOW.

Invariant: a device has one spelling in topics, so a broker's rule for that spelling protects it.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple
from urllib.parse import quote, unquote

from holdfast._shared.logged_keys import logged_device, logged_key

KIND: Final = "mqtt"
DEFAULT_PREFIX: Final = "$aws/things"
PREFIX_BYTES_MAX: Final = 256
ACTIONS: Final = ("get", "update", "delete", "sync")
NOBODY: Final = "%"
"""A topic level that no device name encodes to, which the bridge uses to test its subscription."""

# These characters have a meaning in topics, or may make a broker close the connection.
_NONCHARACTERS: Final = "".join(chr(plane << 16 | last) for plane in range(17) for last in (0xFFFE, 0xFFFF))
_SPECIAL: Final = re.compile(f"[%/+#\0-\x1f\x7f-\x9f\ufdd0-\ufdef{_NONCHARACTERS}]")
_NAMED: Final = re.compile(r"([^/]+)/([A-Za-z0-9:_$-]{1,64})")
_TOPIC: Final = re.compile(r"(.*)/([^/]*)/shadow/(?:name/([^/]*)/)?([a-z]+(?:/[a-z]+)?)", re.DOTALL)


def spelling(device: str) -> str:
    """Percent-encodes a device's name for use as a topic level."""
    return _SPECIAL.sub(lambda match: quote(match[0], safe=""), device)


class Address(NamedTuple):
    """The parts of a request's topic.

    Attributes:
        level: The topic level that should be the encoded name of a thing.
        shadow: The name of a named shadow, or None for the classic shadow.
    """

    level: str
    action: str
    shadow: str | None = None

    @property
    def thing(self) -> str:
        return unquote(self.level)

    @property
    def device(self) -> str:
        return self.thing + ("" if self.shadow is None else f"/{self.shadow}")


def logged_topic(topic: str) -> str:
    """Returns a topic with the hash of its device in place of the names of the thing and the shadow."""
    if (parts := _TOPIC.fullmatch(topic)) is None:
        return logged_key(topic.encode())
    prefix, level, shadow, action = parts.groups()
    return f"{prefix}/{logged_device(Address(level, action, shadow).device)}/shadow/{action}"


@dataclass(frozen=True)
class Settings:
    """The settings of a bridge job. An invalid prefix raises ValueError.

    Attributes:
        allow: What devices may do beyond reading and reporting.
    """

    prefix: str = DEFAULT_PREFIX
    allow: tuple[Literal["desired", "delete", "named"], ...] = ()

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

    def thing_of(self, device: str) -> str:
        """Returns the name under which the broker knows the device."""
        named = _NAMED.fullmatch(device) if "named" in self.allow else None
        return named[1] if named else device

    def topic(self, device: str, action: str) -> str:
        thing = self.thing_of(device)
        shadow = "shadow" if thing == device else "shadow/name" + device.removeprefix(thing)
        return f"{self.prefix}/{spelling(thing)}/{shadow}/{action}"

    def is_canonical(self, address: Address) -> bool:
        """Returns whether this is the canonical address of its device."""
        thing = self.thing_of(address.device)
        return spelling(thing) == address.level and (thing == address.device) == (address.shadow is None)

    def filters(self) -> list[str]:
        """Returns the topic filters for all requests.

        Forbidden requests are included, so that they get a response.
        """
        return [f"{self.prefix}/+/shadow/{named}{action}" for named in ("", "name/+/") for action in ACTIONS]

    def address_of(self, topic: str) -> Address | None:
        """Parses a request's topic, or returns None for any other topic.

        The session at the broker may still have subscriptions for an earlier prefix.
        """
        if not topic.startswith(self.prefix + "/"):
            return None
        match topic[len(self.prefix) + 1 :].split("/"):
            case [level, "shadow", action] if action in ACTIONS:
                return Address(level, action)
            case [level, "shadow", "name", shadow, action] if action in ACTIONS:
                return Address(level, action, shadow)
        return None
