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
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

ORDERED = ("fields", "arguments")
# Keys that only group others. Messages leave them out.
GROUPING = (
    "methods", "members", "options", "settings", "metrics", "services", "messages", "enums", "call", "json"
)  # fmt: skip
PLACE = re.compile(r"(argument|field) \d+")
JAVA_METHOD = re.compile(r"(?:public|protected) .*?([\w$]+\(.*\))")


class Break(NamedTuple):
    """A broken promise.

    names: how an upgrade step refers to it. The first is the full name of a command, method, setting or the
    like. If only one fact about that has changed, such as its default or one choice, the second names it.
    """

    sentence: str
    names: tuple[str, ...]


def broken(then: Any, now: Any, where: tuple[str, ...] = ()) -> Iterator[Break]:
    """Yields each broken promise."""
    if isinstance(then, Mapping) and isinstance(now, Mapping):
        yield from _broken_object(then, now, where)
    elif isinstance(then, list) and isinstance(now, list):
        yield from _broken_list(then, now, where)
    elif _is_signature(then) and _is_signature(now):
        for problem in broken_calls(then, now):
            yield Break(f"{_name(where)}: {problem}", (_full_name(where),))
    elif type(then) is not type(now) or then != now:
        yield Break(f"{_name(where)} was {then!r} and is {now!r}", _names(where, then))


def _is_signature(value: Any) -> bool:
    return isinstance(value, str) and value.startswith("(")


def _name(where: Sequence[str]) -> str:
    return " ".join(word for word in where if word not in GROUPING)


def _names(where: Sequence[str], value: Any) -> tuple[str, ...]:
    """Returns the names of the value at a path. A plain value is a fact about what holds it."""
    *owner, key = where
    if PLACE.fullmatch(key):
        return _full_name(owner), _shown(value)
    if isinstance(value, Mapping) or _is_signature(value):
        return (_full_name(owner, key),)
    return _full_name(owner), key


def _full_name(where: Sequence[str], *more: str) -> str:
    """Spells a path as a user would: `holdfast.Client.get`, or `holdfast get --level`."""
    words = [word for word in where if word not in GROUPING and not PLACE.fullmatch(word)]
    name = ""
    for word in (*words, *more):
        method = JAVA_METHOD.match(word)
        if name:
            name += " " if word.startswith("-") else "."
        name += method[1] if method else word
    return name


def _broken_object(
    then: Mapping[str, Any], now: Mapping[str, Any], where: tuple[str, ...]
) -> Iterator[Break]:
    for key, value in then.items():
        # An argument's name is for help pages; what was required may become optional.
        if key == "required" or (key == "name" and "".join(where[-1:]).startswith("argument ")):
            continue
        if key in now:
            yield from broken(value, now[key], (*where, key))
        elif key != "bounds":
            yield Break(f"{_name((*where, key))} is gone", _names((*where, key), value))
    if now.get("required") is True and then.get("required") is not True:
        yield Break(f"{_name(where)} is required now", (_full_name(where), "required"))
    if "bounds" in now and "bounds" not in then:
        yield Break(f"{_name(where)} had no bounds and has {now['bounds']}", (_full_name(where), "bounds"))
    for key in now.keys() - then.keys():
        if isinstance(now[key], Mapping) and now[key].get("required") is True:
            yield Break(f"{_name((*where, key))} is new and required", (_full_name(where, key),))


def _broken_list(then: list[Any], now: list[Any], where: tuple[str, ...]) -> Iterator[Break]:
    def of_element(value: Any, problem: str) -> Break:
        return Break(f"{_name(where)}: {_shown(value)} {problem}", (_full_name(where[:-1]), _shown(value)))

    if where[-1:] == ("bounds",):
        (low, high), (new_low, new_high) = then, now
        if _is_above(new_low, low) or _is_above(high, new_high, nothing_is=float("inf")):
            yield Break(f"{_name(where)} were {then} and are {now}", _names(where, then))
    elif where[-1:] and where[-1] in ORDERED:
        for place, value in enumerate(then):
            if place >= len(now):
                yield of_element(value, "is gone")
            else:
                yield from broken(value, now[place], (*where[:-1], f"{where[-1][:-1]} {place + 1}"))
        for value in now[len(then) :]:
            if isinstance(value, Mapping) and value.get("required") is True:
                yield of_element(value, "is new and required")
    else:
        yield from (of_element(value, "is gone") for value in then if value not in now)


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


def broken_output(
    then: Mapping[str, Any], now: Mapping[str, Any], commands: Collection[str]
) -> Iterator[Break]:
    """Like `broken`, for what `output.py` describes. A command line is named by the command that it runs.

    The keys of JSON documents are data, so the rules for names do not apply.
    """
    for line, was in then.items():
        found = now.get(line, {})
        starts = (command for command in commands if re.match(rf"{command}\b(?!-)", line))
        name = max(starts, key=len, default=line)
        for fact in sorted(was.keys() - {"json"}):
            if was[fact] != found.get(fact):
                yield Break(f"{line}: {fact} was {was[fact]} and is {found.get(fact)}", (name, fact))
        if "json" in was:
            for path, problem in _broken_shape(was["json"], found.get("json"), ""):
                yield Break(f"{line}: {problem}", (name, path))


def _broken_shape(then: Any, now: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yields the path and the problem of each key that is gone or has another type."""
    if "nothing" in (then, now):
        return  # null and an empty list do not show the type
    if isinstance(then, dict) and isinstance(now, dict):
        for key, value in then.items():
            if key in now:
                yield from _broken_shape(value, now[key], f"{path}.{key}")
            else:
                yield f"{path}.{key}", f"the key {path}.{key} is gone"
    elif isinstance(then, list) and isinstance(now, list):
        yield from _broken_shape(then[0], now[0], f"{path}.[]")
    elif (then, now) == ("integer", "number") and path.startswith(".recent."):
        return  # these rates are fractions, but the integer 0 while nothing has happened
    elif then != now and (then, now) != ("number", "integer"):
        yield path or ".", f"{path or 'the document'} was {then!r} and is {now!r}"
