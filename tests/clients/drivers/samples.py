"""The Python driver's samples: loaders whose outcome a cache could change. See ../README.md."""

import asyncio
import contextlib
import random
from typing import Any

import contract
import pydantic

NOISE = random.Random(1).randbytes(3 << 19).hex()
"""Too large even for Django, which compresses values."""


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class RowError(Exception):
    pass


def fail(text):
    raise RowError(text) from KeyError(text)


SAMPLES = {
    "plain": (Any, lambda text: {text: text}),
    "secret": (Login, lambda text: Login(password=text)),
    "None": (Any, lambda _: None),
    "empty": (Any, lambda _: [0, "", False, None, [], {}, ()]),
    "numbers": (Any, lambda _: [1, 1.0, True, 2**53 + 1, 2.0**60, 2**70, -0.0]),
    "ordered": (Any, lambda _: {"b": 1, "10": 2, "a": 3, "2": 4}),
    "error": (Any, fail),
    "uncacheable": (Any, lambda text: {text: [text, lambda: text]}),
    "large": (Any, lambda text: text + NOISE),
}


def described(value):
    """Returns what a caller can see of a value. `==` would overlook types and order."""
    match value:
        case Login():
            return Login, value.password.get_secret_value()
        case Exception():
            return type(value), value.args, described(value.__cause__)
        case dict():
            return type(value), described(list(value.items()))
        case list() | tuple():
            return type(value), [described(item) for item in value]
    return "function" if callable(value) else repr(value)


async def outcome(call):
    try:
        return "returned", described(await call)
    except RowError as error:
        return "raised", described(error)


async def sample_call(client, prefix, name, sample, text, adapter=False):
    (kind, make), loads = SAMPLES[sample], []

    async def load():
        loads.append(name)
        return make(text)

    cached = await outcome(contract.typed_cache(client, prefix, kind, adapter).get_or_set(name, load))
    has_loaded = bool(loads)
    return {"is_equal": cached == await outcome(load()), "has_loaded": has_loaded}


async def abandoned_call(client, prefix, name, after_ms, adapter=False):
    async def load():
        await asyncio.Event().wait()

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(after_ms / 1000):
            await contract.typed_cache(client, prefix, Any, adapter).get_or_set(name, load)
