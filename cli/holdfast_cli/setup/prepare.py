"""`holdfast cluster prepare`: makes the certificates, a file for each host, and the operator's context."""

from __future__ import annotations

import contextlib
import ipaddress
import itertools
import re
from collections.abc import Iterator, Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from holdfast._shared.hosts import HOSTS_MIN, PEER_PORT_ABOVE

from holdfast_cli import certs, context_file
from holdfast_cli.commands import CommandError, Options, output_option
from holdfast_cli.lazy import endpoint_syntax
from holdfast_cli.output import print_notes, print_rows, warn
from holdfast_cli.safe_files import locked, replace_file
from holdfast_cli.setup import host_file

if TYPE_CHECKING:
    from holdfast_cli.certs.authority import Authority
    from holdfast_cli.setup.host_file import Host

EXAMPLES = """
# Create certs/cache-1.tar and so on, and the context prod
$ holdfast cluster prepare prod cache-1 cache-2 cache-3

# Assign zones, and add the name of a load balancer to every certificate
$ holdfast cluster prepare prod 10.0.0.1=a 10.0.0.2=b 10.0.0.3=c --also cache.example.com
"""

HOSTS_MAX: Final = 64
ADMIN: Final = "admin"
_PORTS: Final = range(1124, 55_536)  # the shared port is 100 lower, and the peer port 10 000 higher
_NAME: Final = r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,62}[A-Za-z0-9])?"
_HOST: Final = re.compile(rf"(?:\[([0-9a-fA-F:]+)\]|(\w[\w.-]{{0,199}}))(?::([0-9]{{1,5}}))?(?:=({_NAME}))?")


@click.argument("name")
@click.argument("hosts", nargs=-1, required=True)
@click.option(
    "--also", multiple=True, metavar="HOST", help="An additional host name to put in each new certificate."
)
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path, file_okay=False), default="certs",
    help="Folder for the CA, the certificates and the host files. Default: ./certs.",
)  # fmt: skip
@click.option(
    "--replace", is_flag=True,
    help="Accept a host list that leaves out half or more of the current hosts, because the cluster has"
    " moved.",
)  # fmt: skip
@output_option
def prepare(
    options: Options, name: str, hosts: tuple[str, ...], also: tuple[str, ...], folder: Path, replace: bool
) -> None:
    """Creates an installation file for each host of the cluster NAME, with its configuration and certificate.

    HOSTS lists all hosts of the cluster as HOST[:PORT][=ZONE], using the names at which nodes and clients
    reach them. The command also creates a CA, a certificate for the user admin, and the context NAME. It
    keeps existing certificates and zones, so you can run it again to add a host, or after `holdfast certs
    renew`.

    Each file contains its host's private key. Copy the file to that host, and run `holdfast node install`
    there.
    """
    if not re.fullmatch(_NAME, name):
        raise click.UsageError(
            f"{name!r}: a cluster name consists of 1 to 64 characters from A-Z a-z 0-9 . _ -"
        )
    named = _parsed(hosts)
    left_out = _check_context(name, named, folder, has_moved=replace)
    zones = _earlier_zones(name, folder)
    named = [host._replace(zone=host.zone or zones.get(host.address, "")) for host in named]
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with locked(folder):
        signer = certs.authority.Authority(folder)
        if not (signer.bundle.exists() or signer.key_file.exists()):
            signer.create(timedelta(3650))
        _certify(signer, ADMIN, ADMIN, ())
        rows = [_pack(signer, name, host, named, also) for host in named]
    with context_file.changing() as document:
        table = document.setdefault("contexts", {}).setdefault(name, {})
        table["endpoints"] = ",".join(host.address for host in named)
        for field, file in (("ca", "ca.crt"), ("cert", f"{ADMIN}.crt"), ("key", f"{ADMIN}.key")):
            table.setdefault(f"tls_{field}", str((folder / file).absolute()))
        context = "" if document.setdefault("current", name) == name else f" --context {name}"
    warnings = list(_host_warnings(named))
    if left_out:
        warnings.append(f"the context and the files no longer name {', '.join(left_out)}")
    columns = {"ADDRESS": "address", "FILE": "file", "CHANGED": "changed"}
    print_rows(options, [row | {"warnings": warnings} for row in rows], columns)
    warn(options, *warnings)
    then = "" if context_file.init_state(name) else f", then `holdfast cluster init{context}` here"
    print_notes(options, f"Next: copy each file to its host and run `holdfast node install FILE` there{then}")


def _parsed(texts: Sequence[str]) -> list[Host]:
    hosts: dict[str, Host] = {}
    if len(texts) > HOSTS_MAX:
        raise click.UsageError(f"a cluster has at most {HOSTS_MAX} nodes, not {len(texts)}")
    for text in texts:
        match = _HOST.fullmatch(text) if text.isascii() else None
        if match is None or (port := int(match[3] or host_file.PORT)) not in _PORTS:
            raise click.UsageError(
                f"{text!r} is not HOST[:PORT][=ZONE] with a port of {_PORTS[0]} to {_PORTS[-1]}. Write an"
                " IPv6 address in brackets"
            )
        spelled = str(certs.authority.alternative_name(match[1] or match[2]).value)  # as in its certificate
        host = host_file.Host(spelled, port, match[4] or "")
        if host.stem in ("ca", ADMIN, *hosts):
            raise click.UsageError(f"{host.stem}.crt would be made twice: name each host once, and in full")
        hosts[host.stem] = host
    return list(hosts.values())


def _host_warnings(hosts: Sequence[Host]) -> Iterator[str]:
    """Yields warnings about likely mistakes in the list of hosts.

    None of them is an error, because each setup can work with tunnels, containers or edited files.
    """
    names = list(dict.fromkeys(host.name for host in hosts))
    if len(names) == 2:
        yield (
            "with two hosts, one has the majority of each shard: its loss stops the shard, and can lose"
            " writes. Name a third host"
        )
    local = [name for name in names if _is_loopback(name)]
    if 0 < len(local) < len(names):
        yield f"the other hosts cannot reach {', '.join(local)}: use the name that it has in their network"
    most = HOSTS_MAX // (max(len(hosts), HOSTS_MIN) + 1) or 1  # as `processes = "auto"` on a large host
    for one, other in itertools.combinations(hosts, 2):
        if one.name != other.name:
            continue
        counts = (count for count in range(1, most + 1) if _ports(one, count) & _ports(other, count))
        if count := next(counts, 0):
            when = f' if `processes = "auto"` finds {count} cores or more' if count > 1 else ""
            port = min(_ports(one, count) & _ports(other, count))
            yield (
                f"{one.address} and {other.address} both need port {port}"
                f"{when}. Name the host once, since it runs a node for each core, or choose ports 300 apart"
            )


def _is_loopback(name: str) -> bool:
    try:
        return ipaddress.ip_address(name).is_loopback
    except ValueError:
        return name == "localhost"


def _ports(host: Host, processes: int) -> set[int]:
    """Returns a host's shared port, and the main, HTTP and peer ports of each of its processes."""
    firsts = (host.port, host.port + 100, host.port + PEER_PORT_ABOVE)
    return {host.port - 100, *(first + above for first in firsts for above in range(processes))}


def _check_context(name: str, hosts: Sequence[Host], folder: Path, *, has_moved: bool) -> list[str]:
    """Checks the CA and hosts against an existing context, and returns the hosts left out.

    A second CA, or a list that lacks half or more of the current hosts, would create another cluster with the
    same name.
    """
    known = context_file.read().named.get(name)
    if known is None:
        return []
    ca, own = Path(known.tls_ca or ""), folder / "ca.crt"
    other_way = f"For a new cluster, choose another name and --dir, or run `holdfast context remove {name}`"
    if not (ca.is_file() and own.is_file() and ca.read_bytes() == own.read_bytes()):
        raise CommandError(
            f"the context {name} trusts {known.tls_ca or 'no CA'}, not {own}: give the folder of its CA with"
            f" --dir. {other_way}"
        )
    present = set(endpoint_syntax.parse_endpoints(known.endpoints))
    left_out = sorted(present - {host.address for host in hosts})
    if 2 * len(left_out) >= len(present) and not has_moved:
        raise CommandError(
            f"the cluster {name} is at {known.endpoints}: name all its hosts. If it has left"
            f" {', '.join(left_out)}, add --replace. {other_way}"
        )
    return left_out


def _earlier_zones(name: str, folder: Path) -> dict[str, str]:
    """Reads the zones from the folder's existing host files, by address.

    It refuses the folder of another cluster, whose keys would give access to this one too.
    """
    import tomllib

    zones = {}
    for file in sorted(folder.glob("*.tar")):
        config: dict[str, Any] = {}
        with contextlib.suppress(CommandError, ValueError):  # not ours, or damaged: it is written again
            config = tomllib.loads(host_file.read(file)[host_file.CONFIG].decode())
        if config.get("cluster_id", name) != name:
            raise CommandError(
                f"{file} belongs to the cluster {config['cluster_id']}, whose certificates would be valid in"
                f" {name} too: give another folder with --dir"
            )
        if re.fullmatch(_NAME, zone := str(config.get("zone", ""))):
            zones[str(config.get("advertise"))] = zone
    return zones


def _certify(signer: Authority, stem: str, name: str, hosts: Sequence[str]) -> None:
    file = signer.folder / f"{stem}.crt"
    if not file.exists():
        signer.issue(stem, name, hosts, timedelta(365))
        return
    fields = certs.authority.describe(file)[0]
    wanted = {host: str(certs.authority.alternative_name(host).value) for host in hosts}
    for host, name_in_file in wanted.items():
        if {name_in_file, f"*.{name_in_file.partition('.')[2]}"}.isdisjoint(fields["hosts"]):
            raise CommandError(
                f"{file} is not valid for {host}: run `holdfast certs node --replace --file {stem}"
                f" {' '.join(hosts)}`"
            )
    if fields["state"] == "expired":
        raise CommandError(f"{file} has expired: run `holdfast certs renew`")


def _pack(
    signer: Authority, cluster: str, host: Host, hosts: Sequence[Host], also: Sequence[str]
) -> dict[str, object]:
    _certify(signer, host.stem, "holdfast-node", (host.name, *also))
    data = host_file.packed(
        {
            "ca.crt": signer.bundle.read_bytes(),
            "node.crt": (signer.folder / f"{host.stem}.crt").read_bytes(),
            "node.key": (signer.folder / f"{host.stem}.key").read_bytes(),
            host_file.CONFIG: host_file.configuration(cluster, host, hosts).encode(),
        }
    )
    file = signer.folder / f"{host.stem}.tar"
    if has_changed := not file.exists() or file.read_bytes() != data:
        replace_file(file, data)
    return {"address": host.address, "file": str(file), "changed": has_changed}
