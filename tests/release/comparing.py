"""Finds the promises of a release that today's code breaks. Both are described as plain data.

Adding is free. Removing, renaming, changing a type, and making something required break a promise. The rules
follow from the data alone:

- an object: every key is still there; a key that is new must not be required
- text such as `(key, *, ttl=...)`: every call that was possible still is
- `fields` and `arguments`: the order stays, new ones come last
- `bounds`: the range may only grow
- any other list: every element is still there
- anything else: equal
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

WHAT_TO_DO = (
    "Programs use what release {} offered (docs/operations/upgrade.md)."
    " Keep the old form beside the new one, or"
    " make the new argument optional. The record of a release is not edited. Broken:"
)
ORDERED = ("fields", "arguments")
# Keys that only group others. Messages leave them out.
GROUPING = (
    "methods", "members", "options", "settings", "metrics", "services", "messages", "enums", "call", "json"
)  # fmt: skip


def broken(then: Any, now: Any, where: tuple[str, ...] = ()) -> Iterator[str]:
    """One sentence for each broken promise."""
    if isinstance(then, Mapping) and isinstance(now, Mapping):
        yield from _broken_object(then, now, where)
    elif type(then) is not type(now):
        yield f"{_name(where)} was {then!r} and is {now!r}"
    elif isinstance(then, list):
        yield from _broken_list(then, now, where)
    elif isinstance(then, str) and then.startswith("("):
        yield from (f"{_name(where)}: {problem}" for problem in broken_calls(then, now))
    elif then != now:
        yield f"{_name(where)} was {then!r} and is {now!r}"


def _name(where: Sequence[str]) -> str:
    return " ".join(word for word in where if word not in GROUPING)


def _broken_object(then: Mapping[str, Any], now: Mapping[str, Any], where: tuple[str, ...]) -> Iterator[str]:
    for key, value in then.items():
        # An argument's name is for help pages; what was required may become optional.
        if key == "required" or (key == "name" and "".join(where[-1:]).startswith("argument ")):
            continue
        if key in now:
            yield from broken(value, now[key], (*where, key))
        elif key != "bounds":
            yield f"{_name((*where, key))} is gone"
    if now.get("required") is True and then.get("required") is not True:
        yield f"{_name(where)} is required now"
    if "bounds" in now and "bounds" not in then:
        yield f"{_name(where)} had no bounds and has {now['bounds']}"
    for key in now.keys() - then.keys():
        if isinstance(now[key], Mapping) and now[key].get("required") is True:
            yield f"{_name((*where, key))} is new and required"


def _broken_list(then: list[Any], now: list[Any], where: tuple[str, ...]) -> Iterator[str]:
    if where[-1:] == ("bounds",):
        (low, high), (new_low, new_high) = then, now
        if _is_above(new_low, low) or _is_above(high, new_high, nothing_is=float("inf")):
            yield f"{_name(where)} were {then} and are {now}"
    elif where[-1:] and where[-1] in ORDERED:
        for place, value in enumerate(then):
            if place >= len(now):
                yield f"{_name(where)}: {_shown(value)} is gone"
            else:
                yield from broken(value, now[place], (*where[:-1], f"{where[-1][:-1]} {place + 1}"))
        for value in now[len(then) :]:
            if isinstance(value, Mapping) and value.get("required") is True:
                yield f"{_name(where)}: {_shown(value)} is new and required"
    else:
        yield from (f"{_name(where)}: {_shown(value)} is gone" for value in then if value not in now)


def _is_above(one: float | None, other: float | None, nothing_is: float = float("-inf")) -> bool:
    return (nothing_is if one is None else one) > (nothing_is if other is None else other)


def _shown(value: Any) -> str:
    return str(value.get("name", value) if isinstance(value, Mapping) else value)


class Parameters(NamedTuple):
    """The parameters of a signature.

    by_place, by_name: how each can be passed. required: without a default.
    """

    by_place: tuple[str, ...]
    by_name: frozenset[str]
    required: frozenset[str]
    any_more: bool
    any_named: bool


def parameters(signature: str) -> Parameters:
    """Parses `(key, *, ttl=...)`."""
    (function,) = ast.parse(f"def f{signature}: ...").body
    assert isinstance(function, ast.FunctionDef)
    given = function.args
    placed = [*given.posonlyargs, *given.args]
    required = {p.arg for p in placed[: len(placed) - len(given.defaults)]}
    required |= {p.arg for p, d in zip(given.kwonlyargs, given.kw_defaults, strict=True) if d is None}
    return Parameters(
        tuple(p.arg for p in placed),
        frozenset(p.arg for p in (*given.args, *given.kwonlyargs)),
        frozenset(required),
        given.vararg is not None,
        given.kwarg is not None,
    )


def broken_calls(then: str, now: str) -> Iterator[str]:
    """Errors that a call for the signature `then` can cause with the signature `now`."""
    old, new = parameters(then), parameters(now)
    known = {*new.by_place, *new.by_name}
    for place, name in enumerate(old.by_place):
        taken = new.by_place[place : place + 1]
        # A positional-only parameter may be renamed.
        if taken and (taken[0] == name or name not in old.by_name):
            continue
        if taken or not new.any_more:
            yield f"argument {place + 1}, {name}, is {'another one' if taken else 'gone'}"
    for name in sorted(old.by_name - new.by_name):
        if not new.any_named:
            yield f"the argument {name} {'cannot be given by name' if name in known else 'is gone'}"
    renamed = {
        now for was, now in zip(old.by_place, new.by_place, strict=False) if was in old.required - old.by_name
    }
    for name in sorted(new.required - old.required - renamed):
        was_there = name in {*old.by_name, *old.by_place}
        yield f"the argument {name} is {'required now' if was_there else 'new and required'}"
    if old.any_more and not new.any_more:
        yield "it does not take any number of arguments now"
    if old.any_named and not new.any_named:
        yield "it does not take any named argument now"


def differences(stored: Any, found: Any, *, may_grow: bool = False) -> dict[str, str]:
    """Path -> what differs there. may_grow: `found` may have more keys, as the JSON of a later version."""
    then, now = dict(_facts(stored)), dict(_facts(found))
    return {
        place: f"stored {then.get(place, 'nothing')}, found {now.get(place, 'nothing')}"
        for place in (then if may_grow else {**then, **now})
        if then.get(place) != now.get(place)
    }


def _facts(value: Any, place: str = "") -> Iterator[tuple[str, str]]:
    """Each value with its path, so that a failure names the key, the change or the shard."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _facts(inner, f"{place} {key}")
    elif isinstance(value, list) and any(isinstance(inner, dict | list) for inner in value):
        yield f"{place} length".strip(), str(len(value))
        for number, inner in enumerate(value):
            yield from _facts(inner, f"{place} {number}")
    else:
        yield place.strip(), repr(value)


def broken_output(then: Mapping[str, Any], now: Mapping[str, Any]) -> Iterator[str]:
    """Like `broken`, for what `output.py` describes.

    The keys of JSON documents are data, so the rules for names do not apply.
    """
    for name, was in then.items():
        found = now.get(name, {})
        for fact in sorted(was.keys() - {"json"}):
            if was[fact] != found.get(fact):
                yield f"{name}: {fact} was {was[fact]} and is {found.get(fact)}"
        if "json" in was:
            yield from (
                f"{name}: {problem}" for problem in _broken_shape(was["json"], found.get("json"), ".")
            )


def _broken_shape(then: Any, now: Any, where: str) -> Iterator[str]:
    if "nothing" in (then, now):
        return  # null and an empty list do not show the type
    if isinstance(then, dict) and isinstance(now, dict):
        for key, value in then.items():
            if key in now:
                yield from _broken_shape(value, now[key], f"{where}{key}.")
            else:
                yield f"the key {where}{key} is gone"
    elif isinstance(then, list) and isinstance(now, list):
        yield from _broken_shape(then[0], now[0], f"{where}[].")
    elif (then, now) == ("integer", "number") and where.startswith(".recent."):
        return  # these rates are fractions, but the integer 0 while nothing has happened
    elif then != now and (then, now) != ("number", "integer"):
        yield f"{where.rstrip('.') or 'the document'} was {then!r} and is {now!r}"
