"""How a namespace's groups travel: as updates between their copies, and as the parts of a snapshot.

The placement group stores the groups. Each node has a copy, and so has the state of each shard.

Invariants:
- Revisions come from one counter of the cluster. So two copies with one revision are equal, even if their
  namespace has been deleted and created again. The same holds for two rules with one name and revision.
- A copy never goes back to an older revision.
- A rule that has not changed stays the same object, which keeps what it has cached.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast.v1 import group_rules_pb2 as pb

from holdfast_node.limits import CHUNK_BYTES_MAX


class Update(NamedTuple):
    """The fields match holdfast.v1.GroupRulesUpdate. `kept` is None if no rule is dropped."""

    base: int
    changed: Groups
    kept: tuple[str, ...] | None

    @classmethod
    def since(cls, base: int, new: Groups) -> Update:
        """Returns the update for a copy of which only the revision is known."""
        changed = tuple(rule for rule in new.rules if rule.revision > base)
        kept = tuple(rule.name for rule in new.rules if rule.revision <= base)
        return cls(base, Groups(changed, new.revision, new.is_adopted), kept)

    @classmethod
    def between(cls, old: Groups, new: Groups) -> Update:
        """Returns the update for `old`, which names the unchanged rules only if others are dropped."""
        update = cls.since(old.revision, new)
        if old.by_name.keys() <= new.by_name.keys():
            return update._replace(kept=None)
        return update

    def applied_to(self, old: Groups) -> Groups:
        """Returns the updated copy, or `old` if it is as new already, or too old for this update."""
        # Without `kept`, a later copy might have a rule that has come and gone since `base`.
        fits = old.revision == self.base if self.kept is None else old.revision >= self.base
        if not fits or old.revision >= self.changed.revision:
            return old
        known = old.by_name
        kept = known if self.kept is None else self.kept
        rules = {name: known[name] for name in kept if name in known}
        for rule in self.changed.rules:
            if rule.revision > old.revision:
                rules[rule.name] = rule
            else:
                rules[rule.name] = known.get(rule.name, rule)
        ordered = tuple(rules[name] for name in sorted(rules))
        return Groups(ordered, self.changed.revision, self.changed.is_adopted)

    def message(self) -> pb.GroupRulesUpdate:
        changed = self.changed.message()
        prunes = self.kept is not None
        return pb.GroupRulesUpdate(base=self.base, changed=changed, prunes=prunes, kept=self.kept)

    @classmethod
    def of(cls, message: pb.GroupRulesUpdate) -> Update:
        """Raises ValueError if a change has an unknown state."""
        kept = tuple(message.kept) if message.prunes else None
        return cls(message.base, Groups.of(message.changed), kept)


def parts_of(groups: Groups) -> Iterator[pb.GroupRules]:
    """Yields the groups in parts for the chunks of a snapshot. Without a revision, there are none."""
    rules: list[GroupRule] = []
    size = 0
    for rule in groups.rules:
        if rules and size + rule.size > CHUNK_BYTES_MAX:
            yield Groups(tuple(rules), groups.revision, groups.is_adopted).message()
            rules = []
            size = 0
        rules.append(rule)
        size += rule.size
    if groups.revision:
        yield Groups(tuple(rules), groups.revision, groups.is_adopted).message()


def with_part(groups: Groups, part: pb.GroupRules) -> Groups:
    """Returns the groups with the next of their `parts_of`. Raises ValueError if it is invalid."""
    return Groups(groups.rules + Groups.of(part).rules, part.revision, part.is_adopted)


def newest(copies: Sequence[Groups]) -> Groups:
    """Returns the copy with the highest revision, and among equal ones the first."""
    return max(copies, key=lambda groups: groups.revision)
