"""Serves the web console's static files.

Each file is read on its first request. A request path can only select one of the listed files.
"""

from __future__ import annotations

import gzip
import hashlib
from functools import cached_property
from pathlib import Path
from typing import Final

from holdfast_node.web.exchange import Request, Response

FOLDER: Final = Path(__file__).parent.parent / "console"
ENTRANCES: Final = {"/": "", "/console": "./", "/console/": "../", "/console/index.html": "../"}
"""The paths of the console's page, with their redirects. These are relative: a proxy may add a prefix."""
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self';"
    " connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".mjs": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".txt": "text/plain; charset=utf-8",
    ".json": "application/json",
    ".svg": "image/svg+xml",
    ".png": "image/png",
    ".ico": "image/x-icon",
    ".woff2": "font/woff2",
}


def is_console(request: Request) -> bool:
    """Returns whether the request is for the console's page or one of its files."""
    is_read = request.method in ("GET", "HEAD")
    return is_read and (request.path in ENTRANCES or request.path.startswith("/console/"))


def is_public(request: Request) -> bool:
    """Returns whether the request is for a static resource that holds no data."""
    return is_console(request) or request.path == "/openapi.json"


class Files:
    """Serves the console's files from an in-memory cache."""

    def __init__(self) -> None:
        self._loaded: dict[tuple[Path, bool], tuple[bytes, str]] = {}

    @cached_property
    def _by_path(self) -> dict[str, Path]:
        listed = (file for file in FOLDER.rglob("*") if file.suffix in _TYPES)
        return {f"/console/{file.relative_to(FOLDER).as_posix()}": file for file in listed}

    def response(self, request: Request) -> Response | None:
        """Returns the response for a console path, or None if there is no such file."""
        if location := ENTRANCES.get(request.path):
            return Response(302, [("location", location)])
        file = self._by_path.get("/console/index.html" if request.path == "/" else request.path)
        if file is None:
            return None
        is_packed = "gzip" in map(str.strip, request.headers.get("accept-encoding", "").split(","))
        if (file, is_packed) not in self._loaded:
            body = gzip.compress(file.read_bytes(), 6, mtime=0) if is_packed else file.read_bytes()
            self._loaded[file, is_packed] = body, f'"{hashlib.sha256(body).hexdigest()[:32]}"'
        body, tag = self._loaded[file, is_packed]
        headers = [
            ("etag", tag),
            ("cache-control", "no-cache"),
            ("vary", "accept-encoding"),
            ("content-security-policy", _POLICY),
        ]
        if tag in request.headers.get("if-none-match", ""):
            return Response(304, headers)
        headers.append(("content-type", _TYPES[file.suffix]))
        return Response(200, [*headers, ("content-encoding", "gzip")] if is_packed else headers, body)
