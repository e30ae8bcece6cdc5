"""`holdfast certs ...`: makes and revokes certificates. authority.py writes the files."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import click
from holdfast._shared.device_names import USER_NAME, USER_PATTERN, device_name_error

from holdfast_cli.access.calls import change
from holdfast_cli.access.devices import bridges_only_option, device_options, key_of, names_of, revoke_device
from holdfast_cli.calls import call_admin
from holdfast_cli.certs import authority, brokers, records, revocations, subjects
from holdfast_cli.commands import (
    CommandError,
    Options,
    cluster_options,
    command_group,
    note,
    output_option,
    subcommand,
)
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.output import (
    Columns,
    Fields,
    count_text,
    json_fields,
    print_json_line,
    print_notes,
    print_rows,
    time_text,
)
from holdfast_cli.safe_files import locked

NODE_NAME = "holdfast-node"

EXAMPLES = """
# Create a CA, a node certificate and a client certificate for yourself, in ./certs
$ holdfast certs ca
$ holdfast certs node --id 1 cache-1.example.com 10.0.0.1
$ holdfast certs client admin
"""

_CA = """
# Create ./certs/ca.crt and ca.key
$ holdfast certs ca

# Rotate the CA. After each command, install the changed files on all nodes and clients
$ holdfast certs ca --rotate
$ holdfast certs renew
$ holdfast certs ca --retire
"""

_NODE = """
# Issue a certificate for node 1, with every name and address at which it is reached
$ holdfast certs node --id 1 cache-1.example.com 10.0.0.1

# Issue one for a joining node that has no id yet
$ holdfast certs node --file cache-4 cache-4.example.com
"""

_CLIENT = """
# Create ./certs/billing.crt and billing.key
$ holdfast certs client billing

# Issue certificates for one device, or for a fleet. The user lamps has the `device` permission
$ holdfast certs client lamps --device a4:cf:12:00:00:01
$ holdfast certs client lamps --devices names.txt > files.jsonl

# Issue a certificate that works both with the nodes and with an MQTT broker
$ holdfast certs client lamps --device lamp-17 --mqtt
"""

_RENEW = """
# Renew all certificates in ./certs
$ holdfast certs renew

# Renew only the certificate of node 1
$ holdfast certs renew node-1
"""

_SHOW = """
# Show all certificates in ./certs
$ holdfast certs show

# Show one file
$ holdfast certs show /etc/holdfast/node.crt

# Export the earliest expiry of a device certificate to Prometheus, for the cluster blue
$ holdfast certs show --metrics blue --dir broker-certs > devices.prom
"""

_REVOKE = """
# Revoke a certificate
$ holdfast certs revoke certs/billing.crt

# Revoke it by its key, which you find in `certs show -o json` or the audit log
$ holdfast certs revoke 7d865e959b2466918c9863afca942d0fb89d7c9ac0c99bafc3749504ded97730

# After a renewal, revoke all earlier certificates with this name
$ holdfast certs revoke --earlier certs/billing.crt

# Revoke all certificates and tokens of a device
$ holdfast certs revoke --device lamp-17
"""

_CRL = """
# Write the list for Mosquitto's crlfile
$ holdfast certs crl crl.pem --dir broker-certs
"""

_folder_option = click.option(
    "--dir", "folder", type=click.Path(path_type=Path, file_okay=False), default="certs",
    help="Folder with the CA and the certificates. Default: ./certs.",
)  # fmt: skip
_DAYS = click.IntRange(1, 36_500)
_days_option = click.option("--days", type=_DAYS, default=365, help="Validity in days. Default: 365.")
_replace_option = click.option("--replace", is_flag=True, help="Replace the files if they exist.")


def register(root: click.Group) -> None:
    group = command_group(root, "certs", "Issues and revokes TLS certificates.", EXAMPLES)
    subcommand(group, "ca", _CA)(ca)
    subcommand(group, "node", _NODE)(node)
    subcommand(group, "client", _CLIENT)(client)
    subcommand(group, "renew", _RENEW)(renew)
    subcommand(group, "show", _SHOW)(show)
    subcommand(group, "revoke", _REVOKE)(revoke)
    subcommand(group, "revoked", "# List the revoked keys\n$ holdfast certs revoked")(revoked)
    subcommand(group, "unrevoke", "# Undo a revocation\n$ holdfast certs unrevoke certs/billing.crt")(
        unrevoke
    )
    subcommand(group, "crl", _CRL)(crl)


@click.option("--rotate", is_flag=True, help="Sign with a new CA from now on, but keep trusting the old one.")
@click.option("--retire", is_flag=True, help="Stop trusting earlier CAs.")
@click.option("--days", type=_DAYS, default=3650, help="Validity in days. Default: 3650.")
@_folder_option
@output_option
def ca(options: Options, rotate: bool, retire: bool, days: int, folder: Path) -> None:
    """Creates a certificate authority (CA), or rotates it.

    Nodes and clients need ca.crt. Do not give them ca.key, because anyone who has it can issue any
    certificate.
    """
    if rotate and retire:
        raise click.UsageError("--rotate and --retire are separate steps")
    if not (rotate or retire):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _opened(folder) as signer:
        if retire:
            signer.retire_earlier()
        elif not rotate and (signer.bundle.exists() or signer.key_file.exists()):
            raise CommandError(f"{folder} already has a CA; --rotate replaces it")
        else:
            signer.create(timedelta(days))
    _print(options, [signer.bundle])
    if rotate or retire:
        then = ", then run `holdfast certs renew`" if rotate else ""
        print_notes(options, f"Next: install {signer.bundle} on all nodes and clients{then}")


@click.argument("hosts", nargs=-1, required=True)
@click.option("--id", "number", type=click.IntRange(1, 65_535), help="Restrict it to the node with this id.")
@click.option(
    "--file", "stem", metavar="NAME", help="Write NAME.crt and NAME.key. Default: node-ID, or node."
)
@_days_option
@_replace_option
@_folder_option
@output_option
def node(
    options: Options, hosts: tuple[str, ...], number: int | None, stem: str | None, days: int, replace: bool,
    folder: Path,
) -> None:  # fmt: skip
    """Issues a certificate for a node.

    HOSTS are the names and IP addresses at which other nodes and clients reach it.
    """
    suffix = f"-{number}" if number else ""
    _print(options, [_issue(folder, stem or f"node{suffix}", NODE_NAME + suffix, hosts, days, replace)])
    if invalid := [host for host in hosts if "_" in host]:
        note(
            f"Java refuses host names with '_', as in {invalid[0]}: give its clients another name of the node"
        )


@click.argument("name")
@device_options
@click.option(
    "--mqtt", is_flag=True,
    help="Use the device's name as the common name, which an MQTT broker needs.",
)  # fmt: skip
@_days_option
@_replace_option
@_folder_option
@output_option
def client(
    options: Options, name: str, device: str | None, devices: Path | None, mqtt: bool, days: int,
    replace: bool, folder: Path,
) -> None:  # fmt: skip
    """Issues a client certificate (mTLS) for the user NAME, as NAME.crt and NAME.key.

    If NAME is not a valid user name, it is treated as the name of a device, which authenticates as the
    wildcard user (such as `device-*`) that matches it. A device's files get names that are valid on every
    file system.

    With --devices the command prints one line of JSON for each device, and keeps files that already exist.
    """
    named = [subjects.subject_of(name, each, for_broker=mqtt) for each in names_of(name, device, devices)]
    if devices is not None:
        _issue_many(options, folder, named, days, replace)
    elif device is not None:
        _print(options, [_issue_for_device(folder, named[0], days, replace)])
    elif mqtt:
        raise click.UsageError("--mqtt is for devices: add --device NAME or --devices FILE")
    elif USER_PATTERN.fullmatch(name):
        raise click.UsageError(f"{name} is a wildcard user: add --device NAME or --devices FILE")
    elif not (USER_NAME.fullmatch(name) or "/" in name or device_name_error(name)):
        subject = subjects.subject_of("", name, for_broker=False)
        _print(options, [_issue_for_device(folder, subject, days, replace)])
        print_notes(
            options,
            f"{name!r} is not a valid user name, so the certificate gives access only to this device's"
            " document",
        )
    elif name.lower().startswith(NODE_NAME):
        raise click.UsageError(f"names that start with {NODE_NAME} are for nodes: choose another one")
    else:
        _print(options, [_issue(folder, name, name, (), days, replace)])
    if not all(subject.suits_broker for subject in named):
        print_notes(
            options, "this certificate is for the nodes. To use it with an MQTT broker too, add --mqtt"
        )


@click.argument("names", nargs=-1)
@_days_option
@_folder_option
@cluster_options
def renew(options: Options, names: tuple[str, ...], days: int, folder: Path) -> None:
    """Renews certificates with new keys. By default it renews all certificates in the folder.

    The earlier certificates stay valid, and are kept in the subfolder `replaced`. Revoked certificates are
    not renewed. The folder records the revocations that were made from it, and if you specify a cluster, the
    command also asks the cluster for other revocations.
    """
    with _opened(folder) as signer:
        named = [folder / f"{_checked(Path(name).name.removesuffix('.crt'))}.crt" for name in names]
        old = {file: authority.describe(file)[0] for file in named or _files_in(folder)}
        revoked = revocations.revoked_among(options, old.values(), folder)
        if refused := [str(file) for file, fields in old.items() if fields["key"] in revoked]:
            message = (
                f"revoked, and so not renewed: {', '.join(refused)}. To give its holder access again, issue"
                " a new certificate with `holdfast certs client NAME --replace` or `certs node --replace`"
            )
            if named:
                raise CommandError(message)
            note(message)
        issued = [
            signer.renew(file, timedelta(days))
            for file, fields in old.items()
            if fields["kind"] != "ca" and fields["key"] not in revoked
        ]
    _print(options, issued)


@click.argument("files", nargs=-1, type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.option(
    "--metrics", "cluster", metavar="CLUSTER",
    help="Print the earliest expiry of a device certificate in the folder as a Prometheus metric, with this"
    " value for the label `cluster`.",
)  # fmt: skip
@_folder_option
@output_option
def show(options: Options, files: tuple[Path, ...], cluster: str | None, folder: Path) -> None:
    """Shows the names, issuer and validity of certificates, by default of all in the folder."""
    if cluster is None:
        _print(options, files or _files_in(folder))
    elif files or not (cluster and cluster.isprintable()):
        raise click.UsageError("--metrics needs the name of the cluster, and reads --dir in place of FILES")
    else:
        click.echo(brokers.metrics(folder, cluster))


@click.argument("certificate", metavar="[FILE|KEY]", required=False)
@click.option("--device", metavar="NAME", help="Revoke all certificates and tokens of this device.")
@bridges_only_option
@click.option(
    "--earlier",
    is_flag=True,
    help="Keep FILE valid, and revoke all earlier certificates with the same names, even lost ones.",
)
@_folder_option
@cluster_options
def revoke(
    options: Options,
    certificate: str | None,
    device: str | None,
    bridges_only: bool,
    earlier: bool,
    folder: Path,
) -> None:
    """Revokes every certificate with this public key, even on connections that are already open.

    If FILE is the current certificate for its name, the certificates that it replaced are revoked too. For
    any other FILE, or for a KEY, only that key is revoked, and the command lists the certificates with the
    same name that still work.

    The command refuses to revoke a key that a node of the cluster uses, or that you are connected with.
    """
    request, named = _parse_target(certificate, device)
    if bridges_only and device is None:
        raise click.UsageError("--bridges-only needs --device NAME")
    if earlier:
        if named is None:
            raise click.UsageError("--earlier needs the FILE of the certificate that stays valid")
        revocations.revoke_earlier(options, named, revocations.folder_of(named["file"], folder))
    elif certificate is None:
        revoke_device(options, device or "", bridges_only=bridges_only)
    else:
        revocations.revoke(options, request, named, revocations.folder_of(certificate, folder))


@cluster_options
def revoked(options: Options) -> None:
    """Lists the revoked keys."""
    entries = call_admin(
        options, lambda admin: admin.list_revocations(pb.ListRevocationsRequest())
    ).revocations
    print_rows(
        options, entries, {"KEY": "key", "NAME": "name", "REVOKED": ("revoked_ms", time_text)}, json_fields
    )


@click.argument("certificate", metavar="[FILE|KEY]", required=False)
@click.option("--device", metavar="NAME", help="Undo `revoke --device`: its earlier credentials work again.")
@_folder_option
@cluster_options
def unrevoke(options: Options, certificate: str | None, device: str | None, folder: Path) -> None:
    """Undoes the revocation of one key, or of a device."""
    request = pb.UnrevokeCertificateRequest(key=_parse_target(certificate, device)[0].key)
    if device is None:
        done = f"the key {request.key} is no longer revoked: the credentials that it covered work again"
    else:
        done = (
            f"device {device!r} is no longer revoked: its earlier tokens and certificates work again, unless"
            " they have expired or are revoked individually"
        )
    undone = change(options, lambda admin: admin.unrevoke_certificate(request), done)
    revocations.forget(options, undone, revocations.folder_of(certificate or "", folder))


@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@_folder_option
@cluster_options
def crl(options: Options, file: Path, folder: Path) -> None:
    """Writes a certificate revocation list (CRL) for an MQTT broker to FILE.

    The list contains the folder's certificates that are revoked, either by key or by device name. --dir must
    be the folder of the broker's CA, which can differ from the cluster's CA. The list is valid until that CA
    expires.
    """
    with _opened(folder) as signer:
        brokers.write_crl(options, signer, file)


def _parse_target(text: str | None, device: str | None) -> tuple[pb.RevokeCertificateRequest, Fields | None]:
    """Builds the revocation request for a FILE, KEY or --device argument.

    Also returns the fields of the file's first certificate, or None if no file was given.
    """
    if (text is None) == (device is None):
        raise click.UsageError("give one of FILE, KEY and --device NAME")
    if text is None:
        return pb.RevokeCertificateRequest(key=key_of(device or "")), None
    if re.fullmatch("[0-9a-fA-F]{64}", text):
        return pb.RevokeCertificateRequest(key=text.lower()), None
    if not Path(text).exists():
        raise click.UsageError(f"{text[:200]!r} is neither a file nor a key of 64 hex digits")
    fields = authority.describe(Path(text))[0]
    return revocations.request_for(fields), fields


def _files_in(folder: Path) -> list[Path]:
    files = sorted(folder.glob("*.crt"))
    if not files:
        raise CommandError(f"{folder} has no certificates (*.crt): give their folder with --dir")
    return files


@contextmanager
def _opened(folder: Path) -> Iterator[authority.Authority]:
    if not folder.exists():
        raise CommandError(f"there is no folder {folder}: give it with --dir, or run `holdfast certs ca`")
    with locked(folder):
        yield authority.Authority(folder)


def _checked(stem: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}", stem) or stem.lower() == "ca":
        raise click.UsageError(
            f"{stem!r}: a name consists of 1 to 64 characters from A-Z a-z 0-9 . _ @ -, and must not be 'ca'"
        )
    return stem


def _issue(folder: Path, stem: str, name: str, hosts: tuple[str, ...], days: int, replace: bool) -> Path:
    with _opened(folder) as signer:
        return signer.issue(_available_stem(folder, _checked(stem), replace), name, hosts, timedelta(days))


def _available_stem(folder: Path, stem: str, replace: bool) -> str:
    for file in (folder / f"{stem}.crt", folder / f"{stem}.key"):
        if file.exists() and not replace:
            raise CommandError(f"{file} exists; --replace replaces it")
    return stem


def _issue_for_device(folder: Path, subject: subjects.Subject, days: int, replace: bool) -> Path:
    with _opened(folder) as signer:
        return signer.issue_for_device(
            _available_stem(folder, subject.stem, replace), *subject, timedelta(days)
        )


def _issue_many(
    options: Options, folder: Path, named: list[subjects.Subject], days: int, replace: bool
) -> None:
    """Issues a certificate for each device, keeping existing ones unless `replace` is set.

    The key is written before the certificate, so a second run completes an interrupted one.
    """
    made = 0
    with _opened(folder) as signer, signer.batch():
        for subject in named:
            file = folder / f"{subject.stem}.crt"
            if is_new := replace or not (file.exists() and file.stat().st_size):
                signer.issue_for_device(file.stem, *subject, timedelta(days))
            made += is_new
            files = {"file": str(file), "key_file": str(file.with_suffix(".key"))}
            print_json_line({"device": subject.device, **files, "created": is_new})
    print_notes(options, f"made {count_text(made, 'certificate')}, and kept {len(named) - made}")


def _print(options: Options, files: Iterable[Path]) -> None:
    columns: Columns[Fields] = {
        "FILE": "file", "NAME": lambda row: row["device"] or row["name"], "HOSTS": "hosts",
        "ISSUER": "issuer", "UNTIL": ("valid_until", lambda text: text[:10]), "STATE": "state",
    }  # fmt: skip
    rows = [fields for file in files for fields in authority.describe(file)]
    replaced = {folder: records.replaced_in(folder) for folder in {Path(row["file"]).parent for row in rows}}
    for row in rows:
        folder = (file := Path(row["file"])).parent
        earlier = (authority.describe(copy)[0] for copy in replaced[folder].get(file, ()))
        row["replaced"] = [
            each["file"]
            for each in earlier
            if each["state"] != "expired" and not records.is_revoked(folder, each["key"])
        ]
    print_rows(options, rows, columns)
    if valid := [copy for row in rows for copy in row["replaced"]]:
        more = ""
        if len(valid) > 3:
            more = f" and {len(valid) - 3} more"
        print_notes(
            options,
            f"earlier certificates stay valid: {', '.join(valid[:3])}{more}. Once the new ones are"
            " installed, revoke the earlier ones with `holdfast certs revoke FILE`",
        )
