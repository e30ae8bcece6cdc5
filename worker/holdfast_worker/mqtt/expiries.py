"""Tracks when the certificates of a bridge and its broker expire, for the worker's metrics.

Invariant: unknown values are left out. A certificate ends no later than the CA that has issued it.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Sequence
from os import PathLike
from pathlib import Path

from holdfast._shared.network.x509 import Fields, fields_in, fields_of

from holdfast_worker.destinations import Broker

_shown: dict[str, Fields] = {}
"""The last certificate that each broker presented, by address.

It outlasts the connection, because no connection can be made with an expired certificate.
"""


def record_certificate(broker: Broker, link: ssl.SSLObject | None) -> None:
    """Keeps the certificate that the broker has shown on a new connection."""
    _shown.pop(broker.address, None)
    with contextlib.suppress(ValueError):
        if link is not None and (der := link.getpeercert(binary_form=True)):
            _shown[broker.address] = fields_of(der)


def chains(broker: Broker, *, is_used: bool) -> dict[str, list[Fields]]:
    """Returns the "bridge" and "broker" certificates, each with its CAs.

    The broker's is included only if a job here uses the broker (`is_used`), because otherwise it may have a
    new one.
    """
    if broker.tls is None:
        return {}
    shown = [_shown[broker.address]] if is_used and broker.address in _shown else []
    cas, known = _read(broker.tls.ca), {"bridge": _read(broker.tls.cert), "broker": shown}
    return {whose: _with_issuer(chain, cas) for whose, chain in known.items() if chain}


def _with_issuer(chain: Sequence[Fields], cas: Sequence[Fields]) -> list[Fields]:
    issuers = (ca for ca in cas if ca.subject == chain[-1].issuer)
    return [*chain, max(issuers, key=lambda ca: ca.valid_until, default=chain[-1])]


def _read(file: str | PathLike[str] | None) -> list[Fields]:
    try:
        return [fields for _, fields in fields_in(Path(file).read_bytes())] if file else []
    except OSError:
        return []
