"""Decompresses and parses the body of a request, without holding up the event loop.

Invariants:
- A body counts against the node's memory at its decompressed size, before it is decompressed.
- Work of more than a few milliseconds runs in one thread, so small requests never wait for large ones.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from holdfast._shared import system
from holdfast.errors import Reason, error

from holdfast_node import limits
from holdfast_node.requests.call import Code
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Methods
from holdfast_node.web import json_mapping
from holdfast_node.web.exchange import Exchange

SMALL_BYTES: Final = 64 * limits.KIB
SMALL_VALUES: Final = 500
MEMBERS_MAX: Final = 256  # per gzip body; each member copies the remaining bytes
_MEMBER: Final = b"\x1f\x8b\x08"  # the first bytes of a gzip member
_CUT_OFF: Final = "the compressed body is cut off, or has bytes after its end"
_THREAD: Final = ThreadPoolExecutor(1, "bodies")  # it starts with its first work


class Bodies:
    """Reads the messages of one exchange. Its methods raise HoldfastError or StatusError."""

    def __init__(self, methods: Methods, exchange: Exchange, deadline: float | None) -> None:
        """Creates the reader. `deadline` limits the wait for the worker thread, in monotonic seconds."""
        self._methods = methods
        self._exchange = exchange
        self._deadline = deadline

    def check_size(self, size_bytes: int) -> None:
        """Refuses a message that is too large, as gRPC does."""
        if size_bytes > limits.MESSAGE_BYTES_MAX:
            message = f"a message may have {limits.MESSAGE_BYTES_MAX} bytes, this one announces {size_bytes}"
            raise self._methods.status_of(invalid("", message), Code.RESOURCE_EXHAUSTED)

    async def decompressed(self, data: bytes, encoding: str) -> bytes:
        """Decompresses data according to `encoding`, a value of the Content-Encoding header."""
        if encoding.lower() in ("", "identity") or not data:
            return data
        if encoding.lower() != "gzip":
            refusal = invalid("", f"the encoding {encoding!r:.40} is unknown: use gzip or identity")
            raise self._methods.status_of(refusal, Code.UNIMPLEMENTED)
        if not data.startswith(b"\x1f\x8b"):
            raise invalid("", "the body is not gzip, although a header says so")
        size_bytes = int.from_bytes(data[-4:], "little")  # ISIZE of RFC 1952
        self.check_size(size_bytes)
        self._exchange.hold(size_bytes)
        is_small = max(size_bytes, len(data)) <= SMALL_BYTES
        plain = await self._run(partial(_inflated, data, size_bytes), is_small=is_small)
        if len(plain) > size_bytes:  # with several members, ISIZE covers only the last one
            if data.find(_MEMBER, 1) < 0:
                raise invalid("", _CUT_OFF)
            self._exchange.hold(limits.MESSAGE_BYTES_MAX)
            plain = await self._run(partial(_inflated, data, limits.MESSAGE_BYTES_MAX), is_small=False)
            self.check_size(len(plain))
        return plain

    async def from_json(self, kind: Any, data: bytes) -> bytes:
        """Converts JSON to a message of this class, in the binary form that handlers take."""
        self._exchange.hold(len(data))
        is_small = len(data) <= SMALL_BYTES and data.count(b",") <= SMALL_VALUES
        return await self._run(lambda: json_mapping.parsed(kind, data).SerializeToString(), is_small=is_small)

    async def _run(self, work: Callable[[], bytes], *, is_small: bool) -> bytes:
        if is_small:
            return await self._exchange.paced(work)
        try:
            async with asyncio.timeout(self._deadline and self._deadline - system.monotonic()):
                return await asyncio.wrap_future(_THREAD.submit(work))
        except TimeoutError:
            message = "the node could not read this large request in time: retry, or send smaller ones"
            raise error(Reason.BUSY, message, retry_after_ms=1000) from None


def _inflated(data: bytes, size_bytes: int) -> bytes:
    """Decompresses all members of gzip data, stopping one byte beyond `size_bytes`."""
    plain = bytearray()
    for _ in range(MEMBERS_MAX):
        inflater = zlib.decompressobj(16 + zlib.MAX_WBITS)
        try:
            plain += inflater.decompress(data, size_bytes + 1 - len(plain))
        except zlib.error as damage:
            raise invalid("", f"the compressed body is damaged: {damage}") from None
        data = inflater.unused_data
        if len(plain) > size_bytes or (inflater.eof and not data):
            return bytes(plain)
        if not (inflater.eof and data.startswith(_MEMBER)):
            raise invalid("", _CUT_OFF)
    raise invalid("", f"the compressed body has more than {MEMBERS_MAX} members: compress it in one piece")
