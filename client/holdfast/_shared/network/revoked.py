"""Decides which certificates a revocation list covers. Nodes and the command line must agree.

A certificate is identified by its key, and by its *issue*: a hash of its names, `@`, and the second from
which it is valid. A revocation can therefore cover the earlier certificates of a name, whose keys are no
longer known.

A CA renews certificates without asking a cluster. A renewed certificate therefore lists its *renewals*, and
is rejected if one of them replaced a key that was already revoked.

A cluster does not know which certificates a deleted user or a removed node has. Their revocations therefore
cover all certificates of that user or host that were issued before a given time.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING

from holdfast._shared.network.x509 import Fields

if TYPE_CHECKING:
    from holdfast.v1.access_pb2 import Revocation


_SHORT_KEY = 16
_ISSUED = "issued="


def renewal(key: str, at_ms: int) -> str:
    """Returns the text that records the renewal of a certificate with this key at this time."""
    return f"{key[:_SHORT_KEY]}/{at_ms}"


def host_key(host: str) -> str:
    """Returns the identifier that stands for a host among the keys of a node's certificate."""
    return "host=" + hashlib.sha256(host.encode(errors="replace")).hexdigest()[:_SHORT_KEY]


def issued_ms_of(keys: Iterable[str]) -> int | None:
    """Returns when the certificate with these keys was issued, or None if they do not say."""
    times = (key.removeprefix(_ISSUED) for key in keys if key.startswith(_ISSUED))
    return next((int(text) for text in times if text.isdecimal()), None)


def keys_of(chain: Sequence[Fields], hosts: Iterable[str] = ()) -> tuple[str, ...]:
    """Returns the identifiers by which a revocation can match a certificate.

    They are its key, the keys of its CAs, its renewals, the `hosts` of a node, the time of issue, and finally
    a hash of its names with its start time.
    """
    own = chain[0]
    return (
        *(each.key for each in chain),
        *own.renewals,
        *map(host_key, hosts),
        f"{_ISSUED}{own.issued_ms}",
        f"{own.names}@{max(0, int(own.valid_from))}",
    )


class Revoked:
    """An index of revocations.

    Attributes:
        keys: The keys of all revocations. A revocation's key determines what it covers.
        users: The revocations of deleted users, by name. Only a node knows which user a certificate has.
    """

    def __init__(self, revocations: Iterable[Revocation] = ()) -> None:
        self.keys: set[str] = set()
        self.users: dict[str, Revocation] = {}
        self._by_host: dict[str, Revocation] = {}
        self._by_names: dict[str, list[Revocation]] = {}
        self._by_short_key: dict[str, Revocation] = {}
        for each in sorted(revocations, key=attrgetter("issued_before_ms")):  # the latest covers the most
            self._by_short_key[each.key[:_SHORT_KEY]] = each
            self.keys.add(each.key)
            if each.HasField("earlier_than"):
                self._by_names.setdefault(each.earlier_than.names, []).append(each)
            elif each.user:
                self.users[each.user] = each
            elif each.host:
                self._by_host[host_key(each.host)] = each

    def __len__(self) -> int:
        return len(self.keys)

    def find(self, keys: Sequence[str]) -> str:
        """Returns the key of a revocation that covers a certificate, or "" if none does.

        `keys` is the certificate's result from `keys_of`.
        """
        if matches := self.keys.intersection(keys):
            return min(matches)
        for short_key, _, at_ms in (key.partition("/") for key in keys if "/" in key):
            if (earlier := self._by_short_key.get(short_key)) and earlier.revoked_ms < int(at_ms):
                return earlier.key
        for removal in filter(None, map(self._by_host.get, keys)):
            if (issued_ms_of(keys) or 0) < removal.issued_before_ms:
                return removal.key
        names, _, second = keys[-1].partition("@") if keys else ("", "", "")
        for each in self._by_names.get(names, ()):
            # Two certificates of the same second have no order, so only the named one stays.
            if 1000 * int(second) <= each.earlier_than.valid_from_ms and keys[0] != each.earlier_than.key:
                return each.key
        return ""
