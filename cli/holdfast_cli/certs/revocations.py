"""Revokes a certificate and its predecessors, and finds revoked certificates before a renewal.

A cluster revokes keys. The CA's folder knows which keys a name has had (records.py), unless a release up to
0.3.0 renewed the certificate. `revoke_earlier` covers that case too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from holdfast._shared.network.revoked import Revoked, keys_of
from holdfast._shared.network.x509 import fields_of

from holdfast_cli.access.calls import change, send_change, warn_of_nodes_behind
from holdfast_cli.access.devices import revocation_name
from holdfast_cli.calls import call_admin
from holdfast_cli.certs import authority, records
from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.output import Fields, print_notes, print_result


def folder_of(text: str, folder: Path) -> Path:
    """Returns the CA folder that contains the file `text`, or `folder` if there is none."""
    parent = Path(text).parent
    parent = parent.parent if parent.name == records.REPLACED else parent
    has_records = (parent / "ca.key").exists() or (parent / records.REPLACED).is_dir()
    return parent if has_records and Path(text).is_file() else folder


def request_for(fields: Fields) -> pb.RevokeCertificateRequest:
    """Builds a revocation request from the fields that `authority.describe` returns."""
    hosts = [host.lower() for host in fields["hosts"]]
    return pb.RevokeCertificateRequest(key=fields["key"], name=revocation_name(fields["name"]), hosts=hosts)


def revoke(
    options: Options, request: pb.RevokeCertificateRequest, named: Fields | None, folder: Path
) -> None:
    """Revokes a key, and reports which certificates with the same name still work.

    `named` describes the certificate if it was given as a file. If it is the current certificate for its
    name, the certificates that it replaced are revoked too.
    """
    outcome = _revoke_one(options, request, folder)
    known = list(_certificates_in(folder))
    own = [(file, fields) for file, fields in known if fields["key"] == request.key]
    present = {file for file, fields in own if named and fields["file"] == str(file)}
    holders = {_holder(fields) for fields in (named, *(fields for _, fields in own)) if fields}
    files = {file for file, _ in own}
    others = [
        (file, fields)
        for file, fields in known
        if (file in files or _holder(fields) in holders)
        and fields["key"] != request.key
        and fields["state"] != "expired"
    ]
    revoked = _covered(_revocations(options), (fields for _, fields in others)) if others else set()
    earlier, left = [], []
    for file, fields in others:
        if fields["key"] not in revoked and file in present:
            outcome |= {
                **_revoke_replaced(options, fields, request.key, folder),
                **_revocation_fields(outcome),
            }
            earlier.append(fields["file"])
        elif fields["key"] not in revoked:
            left.append(fields["file"])
    outcome |= {"also_revoked": earlier, "still_valid": left}
    print_result(options, outcome, _summary(outcome, is_known=bool(own), folder=folder))
    warn_of_nodes_behind(options, outcome)
    if any(fields and fields["device"] for fields in (named, *(fields for _, fields in own))):
        print_notes(options, "an MQTT broker accepts it until it has the new list of `holdfast certs crl`")
    if named and named["kind"] != "ca" and (present or not own):
        print_notes(
            options,
            "if it was renewed elsewhere, or by a release up to 0.3.0, also run"
            f" `holdfast certs revoke --earlier {named['file']}`",
        )


def revoke_earlier(options: Options, named: Fields, folder: Path) -> None:
    """Revokes every earlier certificate that has the same names as the given one.

    This includes certificates that are not in the CA's folder.
    """
    if named["kind"] == "ca":
        raise CommandError(
            f"{named['file']} is a CA: revoke an earlier one by its key, from `certs show -o json`"
        )
    name = named["device"] or named["name"]
    request = pb.RevokeCertificateRequest(
        earlier_than=authority.encoded(Path(named["file"])),
        name=revocation_name(f"{name} before {named['valid_from']}"),
        hosts=request_for(named).hosts,
    )
    done = f"the certificates of {name} from before {named['file']} are revoked, but not that one"
    change(options, lambda admin: admin.revoke_certificate(request), done)
    _remember(folder, _covered(_revocations(options), (fields for _, fields in _certificates_in(folder))))


def forget(options: Options, undone: Fields, folder: Path) -> None:
    """Removes the CA folder's records of a revocation that has been undone."""
    records.record_unrevoked(folder, undone["key"])
    if issued := undone.get("earlier_than"):
        known = [each for _, each in _certificates_in(folder) if _keys(each)[-1].startswith(issued["names"])]
        for key in {each["key"] for each in known} - _covered(_revocations(options), known):
            records.record_unrevoked(folder, key)


def _revocation_fields(outcome: Fields) -> Fields:
    return {name: outcome[name] for name in ("key", "name", "revoked_ms")}


def _summary(outcome: Fields, *, is_known: bool, folder: Path) -> str:
    key, earlier = f"the key {outcome['key']}", ", ".join(outcome["also_revoked"])
    also = earlier and f", as are the earlier certificates {earlier}"
    if left := ", ".join(outcome["still_valid"]):
        return (
            f"{key} is refused{also}. But other certificates of this name still work: {left}. To revoke one,"
            " run `holdfast certs revoke FILE`"
        )
    if not is_known:
        return (
            f"{key} is refused. {folder} does not know it, so earlier or later certificates of its name may"
            " still work: give the folder of the CA with --dir"
        )
    return f"{key} is revoked{also}" if outcome["changed"] else "no change: this was already the case"


def _revoke_one(options: Options, request: pb.RevokeCertificateRequest, folder: Path) -> Fields:
    outcome = send_change(options, lambda admin: admin.revoke_certificate(request))
    _remember(folder, [request.key])
    return outcome


def _revoke_replaced(options: Options, fields: Fields, later_key: str, folder: Path) -> Fields:
    try:
        return _revoke_one(options, request_for(fields), folder)
    except CommandError as error:
        raise CommandError(
            f"the key {later_key} is refused, but the earlier certificate {fields['file']} may still work:"
            f" {error.message}. Then run this command again"
        ) from None


def _remember(folder: Path, keys: Collection[str]) -> None:
    try:
        if (folder / "ca.crt").exists():
            records.record_revoked(folder, keys)
    except OSError as error:
        note(f"warning: cannot record the revocation, so `certs renew` must ask the cluster: {error}")


def _certificates_in(folder: Path) -> Iterator[tuple[Path, Fields]]:
    """Yields the current and replaced certificates in a folder, each with its original file."""
    replaced = ((file, copy) for file, copies in records.replaced_in(folder).items() for copy in copies)
    for file, source in (*((file, file) for file in sorted(folder.glob("*.crt"))), *replaced):
        with contextlib.suppress(CommandError, OSError):  # a damaged file must not stop a revocation
            yield file, authority.describe(source)[0]


def _holder(fields: Fields) -> tuple[object, ...]:
    """Returns a value that identifies a certificate's holder.

    It includes the hosts, because nodes without an id all have the same name.
    """
    return ("device", fields["device"]) if fields["device"] else (fields["name"], *fields["hosts"])


def _revocations(options: Options) -> Revoked:
    listed = call_admin(options, lambda admin: admin.list_revocations(pb.ListRevocationsRequest()))
    return Revoked(listed.revocations)


def _keys(fields: Fields) -> tuple[str, ...]:
    return keys_of([fields_of(authority.encoded(Path(fields["file"])))])


def _covered(revoked: Revoked, certificates: Iterable[Fields]) -> set[str]:
    return {fields["key"] for fields in certificates if revoked and revoked.find(_keys(fields))}


def revoked_among(options: Options, certificates: Collection[Fields], folder: Path) -> set[str]:
    """Returns the keys of the given certificates that are revoked.

    It uses the folder's records, and also asks the cluster if one is specified. A failure to reach the
    cluster is only a warning, because the cluster may be down during a renewal.
    """
    try:
        if "endpoints" in options.given or options.context is not None:
            _remember(folder, _covered(_revocations(options), certificates))
    except CommandError as error:
        note(f"warning: the cluster did not report which certificates are revoked: {error.message}")
    return {each["key"] for each in certificates if records.is_revoked(folder, each["key"])}
