"""Requests of HTTP/1.1 as bytes, and the statuses in what comes back."""

from __future__ import annotations

import re

KEY = "/v1/namespaces/default/keys/k"
GET = b"GET / HTTP/1.1\r\nHost: localhost\r\n"
PUT = b"PUT %b HTTP/1.1\r\nHost: localhost\r\n" % KEY.encode()
CHUNKED = b"Transfer-Encoding: chunked\r\n"
WATCH = (
    b"POST /holdfast.v1.Placement/WatchMap HTTP/1.1\r\nHost: localhost\r\n"
    b"Content-Type: application/x-ndjson\r\nContent-Length: 2\r\n\r\n{}"
)


def statuses(answers):
    return [int(found) for found in re.findall(rb"HTTP/1.1 (\d+) ", answers)]
