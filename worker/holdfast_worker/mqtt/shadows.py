"""The payloads of AWS's shadows: reads requests, and builds answers. Their times are in seconds."""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json
from holdfast.errors import InvalidError
from holdfast.v1.devices_pb2 import DeviceDocument, DeviceSection

PAYLOAD_BYTES_MAX: Final = 128 << 10
TOKEN_BYTES_MAX: Final = 64
SECTIONS: Final = ("desired", "reported")
TIMESTAMPS: Final = (1e9, 1e16)
"""Unix times, in seconds or finer. A lower number is an uptime or an unset clock, which start again."""
TOO_LARGE: Final = "The payload exceeds the maximum size allowed"
TOO_DEEP: Final = f"JSON contains too many levels of nesting; maximum is {patches.LEVELS_MAX - 2}"
"""A section is two levels down in its payload."""
_TOKEN: Final = re.compile(rb'"clientToken"\s{0,8}:\s{0,8}"([ !#-\[\]-~]{1,64})"')


class Rejected(Exception):
    """The answer on a topic `rejected`. Code and message are AWS's; `detail` names the cause."""

    def __init__(self, code: int, message: str, detail: str = "") -> None:
        super().__init__(message)
        self.cause = detail or message
        self.body: Json = {"code": code, "message": message} | ({"detail": detail} if detail else {})


@dataclass
class Request:
    """A checked payload.

    Attributes:
        state: a patch for each section. None empties the section.
        sequence: orders the reports of the device. 0: it does not say.
        since: of a sync: the device's point.
    """

    token: str | None = None
    state: dict[str, Json | None] = field(default_factory=dict)
    version: int | None = None
    sequence: int = 0
    since: str = ""

    @property
    def identity(self) -> str:
        """The same for each repeat. Empty: it has no token. Much firmware uses a token more than once."""
        if not self.token:
            return ""
        return hashlib.sha256(f"{self.version} {self.sequence} {self.token}".encode()).hexdigest()[:32]


def guess_token(payload: bytes) -> str | None:
    """For the answer to a payload that is not parsed, or cannot be."""
    found = _TOKEN.search(payload)
    return found[1].decode() if found else None


def request_of(action: str, payload: bytes) -> Request:
    """Raises Rejected."""
    body = _deletion_of(payload) if action == "delete" else _body_of(payload, is_optional=action != "update")
    request = Request(body.get("clientToken"), version=body.get("version"), since=body.get("since") or "")
    token, version = request.token, request.version
    if token is not None and (type(token) is not str or len(token.encode()) > TOKEN_BYTES_MAX):
        raise Rejected(400, "Invalid clientToken", f"it must be text of at most {TOKEN_BYTES_MAX} bytes")
    if version is not None and (type(version) is not int or not 0 <= version < 1 << 32):
        raise Rejected(400, "Invalid version", "it must be a whole number from 0 to 2^32 - 1")
    # AWS ignores a timestamp, so no form of it is an error.
    timestamp = body.get("timestamp")
    if isinstance(timestamp, int | float) and TIMESTAMPS[0] <= timestamp < TIMESTAMPS[1]:
        request.sequence = round(1000 * timestamp)
    if action == "update":
        request.state = _state_of(body)
    elif action == "sync":
        if unknown := body.keys() - {"since", "reported", "clientToken", "version", "timestamp"}:
            raise Rejected(
                400, "Invalid request", f"a sync has since and reported, not {min(unknown)[:80]!r}"
            )
        if type(request.since) is not str:
            raise Rejected(400, "Invalid request", "since must be the point of an earlier answer")
        if body.get("reported") is not None:
            request.state = _state_of({"state": {"reported": body["reported"]}})
    return request


def _deletion_of(payload: bytes) -> Json:
    """AWS ignores its content, but for the token."""
    try:
        return {"clientToken": _body_of(payload, is_optional=True).get("clientToken")}
    except Rejected:
        return {}


def _body_of(payload: bytes, *, is_optional: bool) -> Json:
    payload = payload.removesuffix(b"\0")  # firmware in C may send the end of its string
    if is_optional and not payload.strip():
        return {}
    try:
        return patches.parsed(payload.decode(), "payload")
    except UnicodeDecodeError:
        raise Rejected(415, "Unsupported documented encoding; supported encoding is UTF-8") from None
    except InvalidError as problem:
        is_deep = problem.message.endswith(f" {patches.LEVELS_MAX} levels")
        raise Rejected(400, TOO_DEEP if is_deep else "Invalid JSON", problem.message) from None


def _state_of(body: Json) -> dict[str, Json | None]:
    if "state" not in body:
        raise Rejected(400, "Missing required node: state")
    if (state := body["state"]) is None:
        return dict.fromkeys(SECTIONS)
    if not isinstance(state, dict):
        raise Rejected(400, "State node must be an object")
    for name, patch in state.items():
        if name not in SECTIONS:
            raise Rejected(400, f"State contains an invalid node: '{name[:80]}'")
        if not isinstance(patch, dict | None):
            raise Rejected(400, f"{name.title()} node must be an object")
    return state


def is_echo(patch: Json | None, document: DeviceDocument) -> bool:
    """Whether a patch of `desired` only repeats values that the document has."""
    desired = patches.loads(document.desired.json or "{}")
    return patch is not None and all(
        (wanted := patches.at(desired, path)) is not None and patches.agrees(wanted, value)
        for path, value in patches.fields(patch).items()
    )


# ---- answers ----


def encoded(body: Json, token: str | None = None) -> bytes:
    """The payload, with the time and the token of the request."""
    more = {"timestamp": int(time.time())} | ({} if token is None else {"clientToken": token})
    return patches.dumps(body | more).encode()


def _times(value: Any, time_of: Callable[[patches.Path], int], path: patches.Path = ()) -> Any:
    """Has the shape of the value, with a time in place of each leaf. Those in an array have its time."""
    if type(value) is dict:
        return {name: _times(inner, time_of, (*path, name)) for name, inner in value.items()}
    if type(value) is list:
        return [_times(item, lambda _: time_of(path)) for item in value]
    return {"timestamp": time_of(path)}


def _metadata(values: Json, section: DeviceSection) -> Any:
    times = {each.path: each.time_ms // 1000 for each in section.fields}
    return _times(values, lambda path: times.get(patches.pointer(path), 0))


def state_of(document: DeviceDocument) -> Json:
    """The sections that are not empty. Devices never see labels."""
    return {name: values for name in SECTIONS if (values := patches.loads(getattr(document, name).json))}


def snapshot(document: DeviceDocument) -> Json:
    """`previous` or `current` on update/documents."""
    state = state_of(document)
    metadata = {name: _metadata(values, getattr(document, name)) for name, values in state.items()}
    return {"state": state, "metadata": metadata, "version": document.version}


def whole(document: DeviceDocument) -> Json:
    """For get/accepted."""
    body = snapshot(document)
    if differing := patches.loads(document.delta):
        body["state"]["delta"] = differing
    return body


def delta(document: DeviceDocument) -> Json | None:
    """For update/delta. None: the device agrees."""
    if not (state := patches.loads(document.delta)):
        return None
    return {"state": state, "metadata": _metadata(state, document.desired), "version": document.version}


def accepted(state: Json, version: int) -> Json:
    """For update/accepted. state: the patches of the update."""
    now = int(time.time())
    return {"state": state, "metadata": _times(state, lambda _: now), "version": version}
