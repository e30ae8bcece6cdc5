"""Determines who owns a certificate, for every port and for a node's own files.

TLS has already verified the chain. `Trust.read` extracts, once, what cannot change while a connection is
open. `identify` adds what can change: the members, the revoked keys and the time. See
docs/reference/access.md#certificate-identities.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

from holdfast._shared import host_port, system
from holdfast._shared.device_names import URI_START, USER_NAME, device_name_error, named_in
from holdfast._shared.logged_keys import logged_device
from holdfast._shared.network.revoked import Revoked, keys_of
from holdfast._shared.network.x509 import Fields

from holdfast_node.access.authorizer import ANONYMOUS, JOINING, NODE

ANY_NODE: Final = 0
_NUMBERS: Final = re.compile(r"(?=([1-9][0-9]{0,4}))")
_NO_IDS: Final[frozenset[int]] = frozenset()


@dataclass(frozen=True, slots=True, weakref_slot=True)
class Certificate:
    """A verified certificate.

    Attributes:
        keys: The certificate's own key, the keys of its CAs, and its issue, as `keys_of` returns them.
        common_name: The last common name, as in etcd, or an empty string if there is none.
        hosts: The DNS names and IP addresses among the alternative names.
        valid_until: The earliest expiry in the chain.
        ids: The ids of the nodes that the names cover, or ANY_NODE.
        why_no_node: Why the certificate cannot belong to a node, names aside, or an empty string if it can.
        why_no_user: Why the certificate cannot belong to a user, names aside, or an empty string if it can.
        device_uris: The alternative names that name a device.
    """

    keys: tuple[str, ...]
    common_name: str
    hosts: tuple[str, ...]
    valid_until: float
    ids: frozenset[int]
    why_no_node: str
    why_no_user: str
    device_uris: tuple[str, ...] = ()


class Holder(NamedTuple):
    """The owner of a presented certificate.

    Attributes:
        name: A user name, NODE or ANONYMOUS, or JOINING for a node certificate that matches no member.
        error_message: Why the holder is neither a user nor a node, phrased to follow the words "the
            certificate".
        is_blocked: Whether all calls are refused, regardless of access control and of any token. A JOINING
            holder may still ask for its id.
        device: The device that the certificate names. If `name` is ANONYMOUS, the device belongs to the user
            that covers its name.
    """

    name: str = ANONYMOUS
    error_message: str = ""
    is_blocked: bool = False
    device: str = ""


class Trust(NamedTuple):
    """The node name patterns and CAs that a node trusts.

    The two mappings give, for each CA key, the time at which its last certificate expires.
    """

    node_names: Sequence[str]
    node_cas: Mapping[str, float]
    client_cas: Mapping[str, float]

    def read(self, decoded: Mapping[str, Any], chain: Sequence[Fields]) -> Certificate | None:
        """Builds a `Certificate`, or returns None if the chain contains no trusted CA.

        Args:
            decoded: The leaf certificate as `ssl` decodes it.
            chain: The verified chain, starting with the leaf.
        """
        # The nearest CA decides, so a client CA below the nodes' CA cannot issue node certificates.
        ca = next((c.key for c in chain if c.key in self.node_cas or c.key in self.client_cas), None)
        if ca is None:
            return None
        common = [name for part in decoded.get("subject", ()) for kind, name in part if kind == "commonName"]
        others = decoded.get("subjectAltName", ())
        dns = [name.lower() for kind, name in others if kind == "DNS" and not _ip_address(name)]
        addresses = [_ip_address(name.strip()) for kind, name in others if kind == "IP Address"]
        why_no_node = why_no_user = ""
        if ca not in self.node_cas:
            why_no_node = "is signed by a CA of tls.client_ca_file, which cannot issue nodes"
        elif not all(each.has_both_usages for each in chain):
            why_no_node = "lacks the key usage serverAuth or clientAuth: a node needs both"
        if ca not in self.client_cas:
            why_no_user = "is signed by the CA of the nodes: clients need one of tls.client_ca_file"
        hosts, ids = (*dns, *addresses), self._ids([*common[-1:], *dns])
        return Certificate(
            keys=keys_of(chain, hosts if ids else ()),
            common_name=common[-1] if common else "",
            hosts=hosts,
            valid_until=min(map(self.expiry_of, chain)),
            ids=ids,
            why_no_node=why_no_node,
            why_no_user=why_no_user,
            device_uris=tuple(uri for kind, uri in others if kind == "URI" and uri.startswith(URI_START)),
        )

    def expiry_of(self, fields: Fields) -> float:
        """Returns when a certificate expires.

        A CA that was renewed with the same key lasts as long as its latest certificate.
        """
        return max(fields.valid_until, self.node_cas.get(fields.key, 0), self.client_cas.get(fields.key, 0))

    def _ids(self, names: Sequence[str]) -> frozenset[int]:
        ids: set[int] = set()
        for name in map(str.lower, filter(str.isascii, names)):
            for pattern in map(str.lower, self.node_names):
                if not fnmatchcase(name, pattern.replace("{node}", "*")):
                    continue
                if "{node}" not in pattern:
                    return frozenset((ANY_NODE,))
                numbers = {digits[:size] for digits in _NUMBERS.findall(name) for size in range(1, 6)}
                ids.update(int(n) for n in numbers if fnmatchcase(name, pattern.replace("{node}", n)))
        return frozenset(ids) or _NO_IDS


def identify(certificate: Certificate, members: Mapping[int, str], revoked: Revoked) -> Holder:
    """Returns the holder of a certificate. `members` maps node ids to their advertised addresses."""
    if key := revoked.find(certificate.keys):
        return Holder(error_message=f"is revoked (key {key}): get one with a new key", is_blocked=True)
    if system.wall() > certificate.valid_until:
        return Holder(error_message="or its CA has expired: renew it", is_blocked=True)
    if certificate.ids and not certificate.why_no_node:
        return _as_node(certificate, members)
    if certificate.why_no_user:
        return Holder(error_message=certificate.why_no_user, is_blocked=True)
    if certificate.device_uris:
        return _as_device(certificate.device_uris)
    return _as_named(certificate.common_name)


def _as_named(name: str) -> Holder:
    if USER_NAME.fullmatch(name):
        return Holder(name)
    description = f"the common name {logged_device(name)}" if name else "no common name"
    return Holder(
        error_message=f"has {description}, and a user's name is 1 to 64 of A-Z a-z 0-9 . _ @ -:"
        " get one with such a"
        " common name, or use an API token. A device needs a user with * that covers its name",
        device="" if device_name_error(name) else name,
    )


def _as_device(uris: Sequence[str]) -> Holder:
    """Identifies a device by the URI in its certificate.

    The common name is ignored even if the URI is invalid, because it might grant more permissions.
    """
    user, device = named_in(uris[0])
    if uri_error := "there are several" if len(uris) > 1 else device_name_error(device, user):
        why = uri_error.replace(repr(device[:80]), logged_device(device))  # clients log this message
        return Holder(error_message=f"needs one URI {URI_START}USER:DEVICE, but {why}")
    return Holder(user or ANONYMOUS, device=device)


def _as_node(certificate: Certificate, members: Mapping[int, str]) -> Holder:
    ids = certificate.ids
    addresses = [address for node, address in members.items() if node in ids or ANY_NODE in ids]
    if any(covers(certificate.hosts, address) for address in addresses):
        return Holder(NODE)
    if not addresses:
        message = (
            f"belongs to node {max(ids)}, which is not a member of the cluster: use a client certificate"
        )
        return Holder(JOINING, message, is_blocked=True)
    hosts = " or ".join(sorted({repr(host_of(address)) for address in addresses})[:3])
    return Holder(JOINING, f"is not valid for {hosts}, the host that the node advertises: issue one for it")


def covers(hosts: Collection[str], address: str) -> bool:
    """Returns whether the names are valid for HOST:PORT. A wildcard matches the first label (RFC 6125)."""
    host = host_of(address)
    if ip_address := _ip_address(host):
        return ip_address in hosts
    return host in hosts or f"*.{host.partition('.')[2]}" in hosts


def host_of(address: str) -> str:
    """Returns the host of HOST:PORT in the form that certificates use."""
    return host_port.host(address).rstrip(".").lower()


def _ip_address(text: str) -> str:
    """Returns the shortest form of an IP address, or an empty string if the text is not one."""
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        return ""
