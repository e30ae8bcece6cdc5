"""Compares the cluster's documents with those that the table and the groups' defaults must result in."""

from __future__ import annotations

import hashlib
from typing import Any

import msgspec

from bench.whole_job import database
from bench.whole_job.meters import Figures
from bench.whole_job.site import NAMESPACE, Site

EXAMPLES = 3


class Exported(msgspec.Struct):
    """A line of `holdfast device export`."""

    device: str
    desired: dict[str, Any]
    labels: dict[str, Any]
    reported: dict[str, Any]


def _digest(desired: object, labels: object) -> bytes:
    return hashlib.blake2s(msgspec.json.encode([desired, labels], order="sorted"), digest_size=16).digest()


_EMPTY = _digest({}, {})
"""What a deleted row leaves. There is no document if it was deleted before the job had read it."""


def _expected(site: Site) -> dict[str, bytes]:
    query = database.ALL_DOCUMENTS
    with site.database() as connection, connection.cursor().copy(f"COPY ({query}) TO STDOUT") as rows:
        return {name: _digest(*map(msgspec.json.decode, sections)) for name, *sections in rows.rows()}


def compare_all(site: Site) -> Figures:
    """Compares an export with every row. A document without a row is wrong, and so is a missing one."""
    expected, decode = _expected(site), msgspec.json.Decoder(Exported).decode
    rows, with_report, wrong, examples = len(expected), 0, 0, list[str]()
    for line in site.lines_of(f"device export -n {NAMESPACE} --timeout 1m"):
        if not (text := line.strip(b"[],\n ")):
            continue
        found = decode(text)
        with_report += "account" in found.reported and found.reported["account"] == found.desired.get(
            "account"
        )
        if expected.pop(found.device, None) != _digest(found.desired, found.labels):
            wrong, examples = wrong + 1, [*examples, repr(found)][:EXAMPLES]
    missing = [name for name, digest in expected.items() if digest != _EMPTY]
    examples += [f"{name} is missing" for name in missing[:EXAMPLES]]
    return {
        "compared": rows,
        "with_report": with_report,
        "wrong": wrong + len(missing),
        "examples": examples,
    }
