"""Which certificates a list of revocations shuts out. Nodes and the command line must agree on it.

A certificate is named by its key, and by its *issue*: a hash of its names, `@`, and the second from which it
is valid. So a revocation can reach the earlier certificates of a name, whose keys nobody knows any more.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from holdfast._shared.network.x509 import Fields

if TYPE_CHECKING:
    from holdfast.v1.access_pb2 import Revocation


def keys_of(chain: Sequence[Fields]) -> tuple[str, ...]:
    """The key of a certificate, those of its CAs, and last its issue."""
    return (*(each.key for each in chain), f"{chain[0].names}@{max(0, int(chain[0].valid_from))}")


class Revoked:
    """keys: of all revocations. The key of one decides what it shuts out."""

    def __init__(self, revocations: Iterable[Revocation] = ()) -> None:
        self.keys: set[str] = set()
        self._by_names: dict[str, list[Revocation]] = {}
        for each in revocations:
            self.keys.add(each.key)
            if each.HasField("earlier_than"):
                self._by_names.setdefault(each.earlier_than.names, []).append(each)

    def __len__(self) -> int:
        return len(self.keys)

    def find(self, keys: Sequence[str]) -> str:
        """The key of a revocation that shuts out a certificate; empty: none does. keys: see `keys_of`."""
        if found := self.keys.intersection(keys):
            return min(found)
        names, _, second = keys[-1].partition("@") if keys else ("", "", "")
        for each in self._by_names.get(names, ()):
            # Two certificates of the same second have no order, so only the named one stays.
            if 1000 * int(second) <= each.earlier_than.valid_from_ms and keys[0] != each.earlier_than.key:
                return each.key
        return ""
