"""The async iterator that `scan` returns."""

import asyncio
from contextlib import aclosing

import pytest
from holdfast.testing import FakeClient


def test_a_scan_is_an_async_generator():
    async def run():
        async with FakeClient() as client:
            await client.put_many({"a": "1", "b": "2", "c": "3"})
            keys = [item.key async for item in client.scan()]
            async with aclosing(client.scan()) as items:
                first, second = await anext(items), await items.asend(None)
            return keys, first.key, second.key, [item.key async for item in items]

    assert asyncio.run(run()) == ([b"a", b"b", b"c"], b"a", b"b", [])


def test_a_scan_used_like_a_list_raises_with_advice():
    """`for` and `await` do not work on it."""

    async def run():
        async with FakeClient() as client:
            with pytest.raises(TypeError, match="`async for item in"):
                list(client.scan())
            with pytest.raises(TypeError, match="`async for item in"):
                await client.scan()

    asyncio.run(run())


def test_invalid_arguments_raise_when_the_scan_is_created():
    """Not at the first item, which may be read elsewhere in the program."""
    with pytest.raises(TypeError, match="a whole number"):
        FakeClient().scan(limit="10")
