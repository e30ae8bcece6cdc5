"""Builds the revocation list and expiry metrics for devices that connect to an MQTT broker.

A cluster revokes keys and names, but a broker needs serial numbers, which only the CA's folder has. Both
outputs therefore cover only that folder's certificates, current and replaced.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

from holdfast._shared.device_names import revocation_key
from holdfast._shared.network.revoked import Revoked, keys_of
from holdfast._shared.network.x509 import fields_in, fields_of

from holdfast_cli.calls import call_admin
from holdfast_cli.certs import authority, records
from holdfast_cli.certs.subjects import BRIDGE
from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.output import Fields, count_text, print_result

METRIC = "holdfast_mqtt_expiry_timestamp_seconds"
"""The expiry metric, which workers also export for the bridge and the broker."""


def write_crl(options: Options, signer: authority.Authority, file: Path) -> None:
    """Writes a CRL of the certificates that the cluster or folder has revoked, by key or device."""
    entries = call_admin(
        options, lambda admin: admin.list_revocations(pb.ListRevocationsRequest())
    ).revocations
    revoked, cas = Revoked(entries), [ca for _, ca in fields_in(signer.bundle.read_bytes())]
    listed, devices = [], set()
    for _, fields in _certificates(signer.folder):
        own = fields_of(authority.encoded(Path(fields["file"])))
        keys = keys_of([own, *(ca for ca in cas if ca.subject == own.issuer)])
        by_name = {revocation_key(name) for name in _devices_of(fields)} & revoked.keys
        devices |= by_name
        is_revoked = by_name or revoked.find(keys) or records.is_revoked(signer.folder, own.key)
        if is_revoked and fields["state"] != "expired":
            listed.append(Path(fields["file"]))
    until, left_out = signer.write_crl(file, listed)
    unknown = [
        entry.name for entry in entries if entry.name.startswith("device ") and entry.key not in devices
    ]
    document = {
        "file": str(file), "revoked": [str(each) for each in listed if each not in left_out],
        "valid_until": until.isoformat(),
    }  # fmt: skip
    done = f"{file} revokes {count_text(len(listed) - len(left_out), 'certificate')}"
    print_result(options, document, done, "Next: install it as the broker's crlfile, and restart the broker")
    if unknown:
        note(
            f"warning: {signer.folder} has no certificate for {_some(unknown)}, so the list cannot include"
            " one"
        )
    if left_out:
        raise CommandError(
            f"the broker still accepts {_some([str(each) for each in left_out])}: an earlier CA has issued"
            " them, and its key is gone. Finish its replacement with `holdfast certs ca --retire`"
        )


def metrics(folder: Path, cluster: str) -> str:
    """Returns the earliest expiry of an unrevoked device certificate as Prometheus metrics.

    A device may still use a replaced certificate, so those count until they expire.
    """
    ends = defaultdict(list)
    for is_replaced, fields in _certificates(folder):
        is_over = is_replaced and fields["state"] == "expired"
        if _devices_of(fields) and not is_over and not records.is_revoked(folder, fields["key"]):
            until = fields_of(authority.encoded(Path(fields["file"]))).valid_until
            ends["replaced" if is_replaced else "devices"].append(until)
    if "devices" not in ends:
        raise CommandError(f"{folder} has no device certificates: give the folder of their CA with --dir")
    label = json.dumps(cluster, ensure_ascii=False)
    lines = [f'{METRIC}{{cluster={label},of="{whose}"}} {min(ends[whose]):.0f}' for whose in ends]
    return "\n".join(
        [f"# HELP {METRIC} When the first certificate expires.", f"# TYPE {METRIC} gauge", *lines]
    )


def _certificates(folder: Path) -> Iterator[tuple[bool, Fields]]:
    """Yields each certificate except the CAs, along with whether it has been replaced.

    A damaged file is an error, because it may hold a certificate that affects the result.
    """
    for file in (*sorted(folder.glob("*.crt")), *sorted((folder / records.REPLACED).glob("*.crt"))):
        if (fields := authority.describe(file)[0])["kind"] != "ca":
            yield file.parent != folder, fields


def _devices_of(fields: Fields) -> set[str]:
    """Returns the device names that nodes and a broker would read from a certificate."""
    if fields["kind"] == "node" or fields["name"] == BRIDGE:
        return set()
    return {fields["device"], unquote(fields["name"])} - {None}


def _some(names: list[str]) -> str:
    text = ", ".join(names[:3])
    if len(names) > 3:
        text += f" and {len(names) - 3} more"
    return text
