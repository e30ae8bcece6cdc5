"""Reads the pages of a listing, and reports at its end what may have gone wrong with its selection."""

from __future__ import annotations

import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final

from holdfast._session.binding import Binding
from holdfast._shared.documents import listing
from holdfast._shared.documents.search import Tally
from holdfast._shared.logged_keys import logged_device
from holdfast._shared.text import count_text
from holdfast.devices._results import Doubt, doubt_of
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast.v1 import devices_pb2 as pb

log = logging.getLogger("holdfast.devices")
scan_log = logging.getLogger("holdfast.devices.scans")

LOGGED_SCAN_MIN: Final = 10_000

Ask = Callable[[Any], Awaitable[Any]]
"""Sends a request, and returns its response."""


async def pages_of(ask: Ask, request: Any, binding: Binding | None = None) -> AsyncIterator[Any]:
    """Yields the pages of a Find or Count, all from one cluster."""
    binding = binding or Binding()
    while True:
        with binding.applied():
            page = await ask(request)
        yield page
        if not page.next:
            return
        request.page = page.next


def warn_of_patterns(chosen: pb.DeviceSelection) -> None:
    """Warns if a selection that matched nothing contains a `*`, which is legal in names but no wildcard."""
    labels = {f"label {name}": given for name, given in chosen.labels.items()}
    for what, given in {"prefix": chosen.prefix, **labels}.items():
        if "*" in given:
            log.warning("no device was found. The %s is not a pattern: its * matches only a literal *", what)


def _log_doubt(doubt: Doubt) -> None:
    """Logs a doubt with its field, but without the values of the condition and of the device."""
    field = re.split(r"[^\w/.-]", doubt.about, maxsplit=1)[0]
    text = "%s is %s on %s, such as %s. Pass `on_doubt` for the details"
    log.warning(text, field, doubt.kind, count_text(doubt.count, "device"), logged_device(doubt.device))


def log_scan(tally: Tally) -> None:
    """Logs that a query has read many documents for lack of an index, if it has."""
    scan = tally.message().scan
    if scan.devices >= LOGGED_SCAN_MIN:
        scan_log.info("the query has read %s: %s", count_text(scan.devices, "device"), scan.reason)


class Listing:
    """The documents of a selection. Several ranges of places may be read at once."""

    def __init__(
        self, ask: Ask, chosen: pb.DeviceSelection, *, with_fields: bool, as_export: bool = False
    ) -> None:
        self._ask = ask
        self._chosen = chosen
        self._with_fields = with_fields
        self._as_export = as_export
        self._tally = Tally()
        self._has_found = False
        self._binding = Binding()

    async def pages(self, places: KeyRange = EVERYWHERE) -> AsyncIterator[Any]:
        request = pb.DevicesFindRequest(
            selection=self._chosen,
            page=places.start,
            until=places.end,
            limit=listing.PAGE_MAX,
            with_fields=self._with_fields,
            as_export=self._as_export,
        )
        async for page in pages_of(self._ask, request, self._binding):
            self._tally.add_doubts(page.doubts)
            self._tally.add_scan(page.scan)
            self._has_found |= bool(page.documents or page.exported)
            yield page

    def finish(self, on_doubt: Callable[[Doubt], object] | None) -> None:
        """Passes the doubts of all pages to `on_doubt`, or else logs them."""
        log_scan(self._tally)
        if not self._has_found:
            warn_of_patterns(self._chosen)
        for doubt in map(doubt_of, self._tally.message().doubts):
            if on_doubt is not None:
                on_doubt(doubt)
            elif doubt.kind != "missing" or not self._has_found:
                _log_doubt(doubt)
