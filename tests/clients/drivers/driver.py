"""The driver of the Python SDK and of Python's generated stub. See ../README.md."""

import asyncio
import base64
import json
import logging
import sys
import traceback
from collections import Counter

import contract
import grpc
import holdfast
import samples
from holdfast import Compare, Step
from holdfast.patterns import InvalidationError
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub

CACHE_OPS = {
    "cache",
    "cached_call",
    "sample_call",
    "abandoned_call",
    "get_or_load",
    "cache_set",
    "invalidate",
}
clients, caches, outage_timeouts = {}, {}, {}


def raw(text):
    return text.encode("latin-1")


def compare(key, revision=None, exists=None):
    if revision is not None:
        return Compare.revision(key, revision)
    return Compare.exists(key) if exists else Compare.absent(key)


DECODE = {
    **dict.fromkeys(("key", "value", "prefix"), raw),
    **dict.fromkeys(("revision", "if_revision", "if_version", "by", "initial", "minimum", "maximum"), int),
    **dict.fromkeys(
        ("then", "otherwise"), lambda steps: [getattr(Step, s.pop("op"))(**decoded(s)) for s in steps]
    ),
    "compares": lambda compares: [compare(**decoded(each)) for each in compares],
    "keys": lambda keys: list(map(raw, keys)),
    "items": lambda items: {raw(key): raw(value) for key, value in items.items()},
    "desired": json.loads,
    "level": holdfast.Level.__getitem__,
    "token": base64.b64decode,
}
ENCODE = {
    "get": lambda r: {"value": r.value, "revision": str(r.revision), "ttl_ms": r.ttl_ms} if r.found else None,
    "put": lambda r: str(r.revision),
    "compare_and_set": lambda r: str(r.revision),
    "delete": lambda r: bool(r.deleted),
    "increment": lambda r: str(r.value),
    "txn": lambda r: {"succeeded": r.succeeded, "values": [step.value for step in r.results]},
    "get_many": lambda r: [row.value for row in r],
}


def decoded(fields):
    return {name: DECODE.get(name, lambda same: same)(value) for name, value in fields.items()}


def say(**line):
    sys.stdout.write(json.dumps(line, default=lambda data: data.decode("latin-1")) + "\n")
    sys.stdout.flush()


async def burst(client, count, prefix, value, **options):
    puts = (client.put(b"%b%d" % (prefix, number), value, **options) for number in range(count))
    failed = Counter()
    for result in await asyncio.gather(*puts, return_exceptions=True):
        if isinstance(result, holdfast.HoldfastError):
            failed[f"{result.reason.name} {result.outcome.name}"] += 1
        elif isinstance(result, BaseException):
            raise result
    return {"succeeded": count - failed.total(), "failed": failed}


async def read_sources(devices, device, paths, is_narrow=False):
    found = await (anext(aiter(devices.list(prefix=device))) if is_narrow else devices.get(device))
    if found is None:
        return None
    defaults = [
        [path, it.value, it.group, it.rollout, it.applies, it.problem or ""]
        for path, it in found.defaults.items()
    ]
    return {
        "sources": [it and [it.kind, it.name or ""] for it in map(found.source, paths)],
        "defaults": defaults,
        "rollouts": dict(found.rollouts),
        "unset": found.unset,
        "fallbacks": found.fallbacks,
    }


async def perform_on_device(number, devices, op, given):
    match op:
        case "device_get":
            found = await devices.get(**given)
            if found is not None:
                revision = str(found.desired.revision)
                return {"desired": json.dumps(found.desired), "version": found.version, "revision": revision}
        case "device_sources":
            return await read_sources(devices, **given)
        case "device_list":
            listed = devices.list(prefix=given.pop("prefix").decode(), **given)
            return {found.name: json.dumps(found.desired) async for found in listed}
        case "device_get_desired":
            found = await devices.get_desired(**given)
            return None if found is None else json.dumps(found)
        case "device_update":
            updated = await devices.update(**given)
            return {"version": updated.version, "revision": str(int(updated))}
        case "device_report":
            return (await devices.update(given["device"], reported=json.loads(given["value"]))).version
        case "device_delete":
            return await devices.delete(**given)
        case "device_watch":
            async with devices.watch(**given) as watch:
                async for changes in watch:
                    kind = "FULL" if changes.full else "PATCH"
                    say(
                        id=number,
                        event={"kind": kind, "value": json.dumps(changes.patch), "point": changes.point},
                    )
    return None


async def perform_on_cache(name, op, given):
    match op:
        case "cache":
            caches[name] = contract.row_cache(clients[name], **given, cache_timeout=outage_timeouts[name])
        case "cached_call":
            return await contract.cached_call(clients[name], **given)
        case "sample_call" | "abandoned_call":
            return await getattr(samples, op)(clients[name], **given)
        case "cache_set":
            await caches[name].set(given["key"], {"version": given["version"]})
        case "get_or_load":
            return [
                row and row["version"] for row in await asyncio.gather(*map(caches[name].get, given["keys"]))
            ]
        case "invalidate":
            await (caches[name].invalidate(given["key"]) if given else caches[name].invalidate_all())
    return None


async def perform(number, name, op, given):
    client = clients.get(name)
    if "ttl_ms" in given:  # the SDK's own `ttl_ms` is the field of the proto, where 0 means no expiry
        given["ttl"] = given.pop("ttl_ms") / 1000
    match op:
        case "connect":
            if "timeout_ms" in given:
                given["timeout_s"] = given.pop("timeout_ms") / 1000
            if "near" in given:
                given["near_cache"] = holdfast.NearCache(prefixes=given.pop("near")["prefixes"])
            outage_timeouts[name] = given.pop("outage_timeout_ms", 300) / 1000
            clients[name] = await holdfast.connect(**given, wait=False)
        case "close":
            await client.aclose()
        case "scan":
            return [item[:2] async for item in client.scan(**given)]
        case "delete_prefix":
            return {"count": await client.delete_range(**given), "isExact": True}
        case "export_token":
            return base64.b64encode(client.token)
        case "import_token":
            client.merge_token(**given)
        case "watch":
            keys = {"start": given["key"], "end": given["key"] + b"\0"} if "key" in given else given
            async for change in client.watch(**keys, or_snapshot=True):
                fields = {field: getattr(change, field, None) for field in ("key", "value")}
                say(
                    id=number,
                    event={"kind": change.kind.name.replace("SNAPSHOT_BEGINS", "START_OVER"), **fields},
                )
        case "burst":
            return await burst(client, **given)
        case "log_everything":
            logging.basicConfig()
            logging.getLogger("holdfast").setLevel(logging.DEBUG)
        case _ if op in CACHE_OPS:
            return await perform_on_cache(name, op, given)
        case _ if op.startswith("device_"):
            return await perform_on_device(number, client.devices, op, given)
        case "connect_bare":
            options = [("grpc.service_config", given["service_config"])]
            options += [("grpc.max_reconnect_backoff_ms", 1000), ("grpc.keepalive_time_ms", 1000)]
            options += [("grpc.keepalive_timeout_ms", 1000), ("grpc.http2.ping_timeout_ms", 1000)]
            clients[name] = CacheStub(grpc.aio.insecure_channel(f"ipv4:{given['endpoints']}", options))
        case "bare_increment":
            metadata = [("idempotency-key", given.pop("idempotency_key"))]
            request = pb.IncrementRequest(key=given, increment={"by": 1})
            return str((await client.Increment(request, metadata=metadata)).number)
        case _:
            return ENCODE.get(op, lambda _: None)(await getattr(client, op)(**given))
    return None


async def answer(request):
    number, name, op = map(request.pop, ("id", "client", "op"))
    try:
        say(id=number, ok=await perform(number, name, op, decoded(request)))
    except holdfast.HoldfastError as failure:
        why = next((row for row in getattr(failure, "outcomes", ()) if isinstance(row, Exception)), failure)
        error = {"reason": why.reason.name, "outcome": why.outcome.name, "message": str(why)}
        say(id=number, error=error | {"trace": traceback.format_exc()})
    except InvalidationError:
        say(id=number, error={"reason": "PENDING", "trace": traceback.format_exc()})
    except Exception as failure:  # noqa: BLE001 - the table reports it
        say(id=number, error={"message": repr(failure), "trace": traceback.format_exc()})


async def main():
    tasks = set()
    while line := await asyncio.to_thread(sys.stdin.readline):
        tasks.add(task := asyncio.create_task(answer(json.loads(line))))
        task.add_done_callback(tasks.discard)


if __name__ == "__main__":
    asyncio.run(main())
