"""Follows foreign keys, to find the tables that a statement needs or may change."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal, NamedTuple

Name = tuple[str, str]
"""The schema and the name of a table."""
Event = tuple[Name, Literal["DELETE", "UPDATE", "INSERT"]]


class Link(NamedTuple):
    """A foreign key.

    Attributes:
        targets: The columns of the parent, in the order of `columns`.
        deletes: Whether it has ON DELETE CASCADE.
        clears: Whether it has ON DELETE SET NULL or SET DEFAULT.
        follows: Whether it has ON UPDATE CASCADE, SET NULL or SET DEFAULT.
        is_visible: Whether the parent is another table, all of whose rows the worker may see and lock.
    """

    child: Name
    parent: Name
    columns: Sequence[str]
    targets: Sequence[str]
    deletes: bool
    clears: bool
    follows: bool
    is_visible: bool


class Reach(NamedTuple):
    """The effects of a statement through foreign keys.

    `tables` may have rows that refer to what it changes, and `events` are what the database may do to those
    rows.
    """

    tables: frozenset[Name]
    events: frozenset[Event]


def escapable(links: Sequence[Link], table: Name, columns: Iterable[str], *, fills_all: bool) -> set[Name]:
    """Returns the tables whose cascading removals may give different rows if they run after a write.

    `columns` are the columns that a write sets. `fills_all` means that a write gives the same row as a
    deletion followed by an insertion.

    A write can take a row away from a parent whose removal is still queued. The row then keeps its other
    columns and its children. If the table refers to itself, its new rows cannot wait for such a removal.
    """
    tables = {link.parent for link in links}
    if fills_all and table not in tables:
        return set()
    written, in_cycle = frozenset(columns), is_in_cycle(links, table)
    parents = {
        link.parent
        for link in links
        if link.child == table
        and ((link.deletes and written & set(link.columns)) or (in_cycle and (link.deletes or link.clears)))
    }
    while more := {link.parent for link in links if link.deletes and link.child in parents} - parents:
        parents |= more
    return parents


def ancestors(links: Sequence[Link], table: Name) -> set[Name]:
    """Returns the tables that this one refers to, directly or indirectly."""
    parents: set[Name] = set()
    while more := {link.parent for link in links if link.child == table or link.child in parents} - parents:
        parents |= more
    return parents


def is_in_cycle(links: Sequence[Link], table: Name) -> bool:
    return table in ancestors(links, table)


def reach(links: Sequence[Link], table: Name, columns: Iterable[str] | None) -> Reach:
    """Returns the tables and cascades that updating `columns` can reach through foreign keys.

    If `columns` is None, it returns the ones that deleting a row can reach.
    """
    tables: set[Name] = set()
    events: set[Event] = set()
    steps = [(table, None if columns is None else frozenset(columns))]
    for parent, changed in steps:  # it grows during the loop
        for link in links:
            if link.parent != parent or (changed is not None and changed.isdisjoint(link.targets)):
                continue
            tables.add(link.child)
            deletes = changed is None and link.deletes
            if deletes or (link.clears if changed is None else link.follows):
                events.add((link.child, "DELETE"))  # an update may move a row to another partition
                if not deletes:
                    events.add((link.child, "UPDATE"))
                if (step := (link.child, None if deletes else frozenset(link.columns))) not in steps:
                    steps.append(step)
    return Reach(frozenset(tables), frozenset(events))
