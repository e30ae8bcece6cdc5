"""Writes and reads what feature level 3 stores: rights, authors, devices, cached values and columns."""

from __future__ import annotations

import asyncio
from dataclasses import asdict
from typing import Any, Final

import holdfast
from holdfast.patterns import BYTES, Cached

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release.stored_cluster import NINE_YEARS_MS, WITHIN_S, Found, scanned, text

SHOP, LAMPS = "shop", "lamps"
# What the first write stores is in snapshots, and what the second one stores is only in the WAL.
TIMES: Final = ("snapshot", "tail")
CACHED: Final = {"object": {"price": [1, 2.5, None]}, "absent": None}
LIKE_A_MARK: Final = b"\0holdfast:absent"


def prepare(cluster: ProcessCluster) -> None:
    """Creates the namespaces and turns rights on."""
    command(cluster, f"namespace create {SHOP}")
    command(cluster, f"namespace create {LAMPS} --hashed --noevict")
    command(cluster, f"auth namespace {SHOP} --authors --audit-writes")
    command(cluster, f"auth namespace {LAMPS} --authors --refuse-after 1h")
    first = command(cluster, "auth enable")["id"]
    command(cluster, f"token revoke {first}")  # it would expire; the certificate of admin serves instead


def add_users(cluster: ProcessCluster, when: str) -> Found:
    """Creates a writer, a device and a revoked token. Returns the secrets, which never expire."""
    for line in (
        f"role create {when}-writer",
        f"role grant {when}-writer read write -n {SHOP} --prefix {when}/",
        f"user create {when} --role {when}-writer",
        f"role create {when}-device",
        f"role grant {when}-device device -n {LAMPS}",
        f"user create {when}-* --role {when}-device",
    ):
        command(cluster, line)
    users = {when: when, f"{when}-lamp": f"{when}-lamp", f"{when} revoked": when}
    tokens = {
        name: command(cluster, f"token create {user} --ttl never --description '{name}'")
        for name, user in users.items()
    }
    command(cluster, f"token revoke {tokens[f'{when} revoked']['id']}")
    eventually(lambda: not command(cluster, "auth status")["nodes_behind"], "all nodes have the rights")
    return {name: token["secret"] for name, token in tokens.items()}


def _connect(endpoints: str, namespace: str, token: str | None = None) -> Any:
    return holdfast.connect(endpoints, namespace=namespace, api_token=token, timeout_s=WITHIN_S)


def _caches(client: holdfast.Client, when: str, load: Any) -> tuple[Cached[str, Any], Cached[str, bytes]]:
    seconds = 3600
    settings = {"prefix": f"{when}/cached/", "load": load, "ttl": seconds, "negative_ttl": seconds}
    settings["cache_timeout"] = WITHIN_S  # a slow machine is no outage
    return Cached(client, **settings), Cached(client, serializer=BYTES, **settings)


async def write(endpoints: str, when: str, secrets: Found) -> str:
    """Writes as the users of `add_users`. Returns a point from before the device's last change."""

    async def load(key: str) -> Any:
        return CACHED.get(key, LIKE_A_MARK)

    async with _connect(endpoints, SHOP, secrets[when]) as client:
        await client.put(f"{when}/authored", "first")
        await client.delete(f"{when}/authored")
        await client.put_many({f"{when}/column/{row}": f"row {row}" for row in range(8)})
        await client.put_many({f"{when}/expiring/{row}": b"\xff" for row in range(8)}, ttl_ms=NINE_YEARS_MS)
        objects, raw = _caches(client, when, load)
        await objects.get_many(CACHED)
        await raw.get("escaped")
        for key in (*CACHED, "escaped"):  # longer than `Cached` allows
            assert await client.touch(f"{when}/cached/{key}", ttl_ms=NINE_YEARS_MS)
    name = f"{when}-lamp"
    async with _connect(endpoints, LAMPS) as client, _connect(endpoints, LAMPS, secrets[name]) as lamp:
        await client.devices.set_schema({"title": when, "properties": {"level": {"maximum": 100}}})
        await client.devices.update(name, {"level": 80, "net": {"mtu": 1400}, "old": 1}, labels={"at": when})
        point = (await lamp.devices.sync(name, reported={"level": 40})).point
        await client.devices.update(name, {"level": 20, "old": None})
        await client.devices.update(f"{when}-deleted", {"level": 1})
        await client.devices.delete(f"{when}-deleted")
    return str(point)


async def read(endpoints: str, saved: Found) -> Found:
    """What the SDK finds. saved: the secrets and the points."""
    found: Found = {"columns": await scanned(endpoints, SHOP), "cached": {}, "devices": {}, "tokens": {}}

    async def load(_: str) -> bytes:
        raise LookupError("the value is not in the cache")

    async with _connect(endpoints, SHOP) as client:
        for when in TIMES:
            objects, raw = _caches(client, when, load)
            found["cached"][when] = [await objects.get_many(CACHED), text(await raw.get("escaped"))]
    async with _connect(endpoints, LAMPS) as client:
        found["schema"] = await client.devices.get_schema()
        async for listed in client.devices.list():
            found["devices"][listed.name] = _document(await client.devices.get(listed.name))
        found["syncs"] = {
            when: asdict(await client.devices.sync(f"{when}-lamp", point))
            for when, point in saved["points"].items()
        }
    for name, secret in saved["secrets"].items():
        found["tokens"][name] = {when: await _answer(endpoints, secret, f"{when}/column/0") for when in TIMES}
    return found


def _document(device: Any) -> Found:
    sections = {"desired": device.desired, "reported": device.reported, "labels": device.labels}
    return {
        "values": {name: dict(section) for name, section in sections.items()},
        "points": {name: [section.revision, section.point] for name, section in sections.items()},
        "stamps": {name: {p: list(stamp) for p, stamp in s.stamps.items()} for name, s in sections.items()},
        "delta": device.delta,
        "created_ms": device.created_ms,
        "was heard": device.heard_ms is not None,
    }


async def _answer(endpoints: str, secret: str, key: str) -> str | None:
    try:
        async with _connect(endpoints, SHOP, secret) as client:
            return text((await client.get(key)).value)
    except holdfast.HoldfastError as refusal:
        return refusal.reason.name


def find(cluster: ProcessCluster, saved: Found) -> Found:
    """What the SDK and the command line find."""
    access = {noun: command(cluster, f"{noun} list") for noun in ("user", "role", "token")}
    status = command(cluster, "auth status")
    histories = [f"history {when}/{key} -n {SHOP}" for when in TIMES for key in ("authored", "column/3")]
    histories += [f"device history {when}-lamp -n {LAMPS}" for when in TIMES]
    return {
        **asyncio.run(read(cluster.endpoints, saved)),
        "access": {**access, "enabled": status["enabled"], "namespaces": status["namespaces"]},
        "authors": {line: command(cluster, line) for line in histories},
    }
