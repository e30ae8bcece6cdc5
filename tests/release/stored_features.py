"""Writes and reads what needs feature level 4: queues, jobs, mirrors, rollouts, limits and credentials.

As in stored_services.py, everything exists twice: in snapshots, and only in the WAL. The source of the
mirrors is a second cluster of one node. The entries of Django's cache are here too.
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import date
from typing import Any, Final

import holdfast
from django.core.cache import CacheKeyWarning
from holdfast.django import HoldfastCache

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release.stored_cluster import NINE_YEARS_MS, WITHIN_S, Found, text
from tests.release.stored_services import TIMES
from tests.release.working import sql, worker

ORDERS, METERS, JOBS = "orders", "meters", "holdfast.jobs"
DATABASE: Final = "orders.db"
POLICIES: Final = ("adaptive", "clock", "lru", "lfu", "slru", "lru-k", "fifo", "random")
KEYS_MAX: Final = 4
ROLLOUTS: Final = {
    "snapshot": ("running", "paused", "standing", "done", "aborted", "undone"),
    "tail": ("running", "paused", "standing", "done", "aborted", "undone", "aborting", "undoing"),
}
"""The last two exist only while no worker runs, and one runs between the two times."""
DJANGO: Final = {
    "number": 17,
    "object": {"day": date(2026, 1, 2), "tags": {"a"}},
    "none": None,
    "long" * 2000: "a key that is shortened",
    "compressed": "x" * 2_000_000,
}
# These depend on the moment of reading, or are texts for people.
CHANGING: Final = ("problem", "waits_for", "ttl_ms", "lag_s")
# Nodes report these figures some seconds late. The keys and changes that they count are compared themselves.
LATE: Final = ("queue", "keys", "bytes", "memory_bytes", "uncounted_shards")


def connect(cluster: ProcessCluster, namespace: str, token: str | None = None) -> holdfast.BlockingClient:
    tls = cluster.nodes[1].tls or False
    return holdfast.connect_blocking(
        cluster.endpoints, namespace=namespace, tls=tls, api_token=token, timeout_s=WITHIN_S
    )


def at_source(source: ProcessCluster, line: str) -> Any:
    """Like `command`, without the TLS that the environment has for the first cluster."""
    return command(source, line, environment={f"HOLDFAST_TLS_{name}": None for name in ("CA", "CERT", "KEY")})


@contextmanager
def working(cluster: ProcessCluster, source: ProcessCluster, broker: str, **options: Any) -> Iterator[None]:
    """Runs a worker with the destinations of the stored jobs. broker: a URL, or empty."""
    names = [f"{when}-{use}" for when in TIMES for use in ("mirror", "promoted", "trials", "uncached")]
    permitted = f"namespaces = {json.dumps([ORDERS, METERS, *names])}\n"
    destinations = f'[destinations.default]\nurl = "sqlite:///{DATABASE}"\n{permitted}'
    destinations += f'[destinations.source]\nendpoints = "{source.endpoints}"\n{permitted}'
    destinations += f'[destinations.broker]\nbroker = "{broker}"\n{permitted}' if broker else ""
    with worker(cluster.endpoints, cluster.home, destinations, **options):
        yield


def prepare(cluster: ProcessCluster, source: ProcessCluster) -> None:
    """Creates the namespaces."""
    command(cluster, f"namespace create {ORDERS} --noevict")
    command(cluster, f"namespace create {METERS} --hashed --noevict")
    for policy in POLICIES:  # one replica each, because every test run starts them all
        command(cluster, f"namespace create by-{policy} --replicas 1 --eviction {policy}")
    for when in TIMES:
        command(cluster, f"namespace create {when}-limited --noevict")
        at_source(source, f"namespace create {when}-mirror --eviction lru")
        command(
            cluster, f"mirror create {when}-mirror --from {source.endpoints} --destination source --no-wait"
        )
    command(cluster, "role create meter")
    command(cluster, f"role grant meter device -n {METERS}")
    command(cluster, "user create meters --role meter")


def write(cluster: ProcessCluster, source: ProcessCluster, broker: str, when: str) -> Found:
    """Leaves work for the next worker. Returns the devices' tokens."""
    _write_queue(cluster, when)
    _write_limits(cluster, when)
    with django_cache(cluster, when) as cache:
        cache.set_many(DJANGO, None)
        cache.set("number", 18, NINE_YEARS_MS // 1000, version=2)
    with (
        working(cluster, source, broker),
        connect(cluster, METERS) as client,
        ThreadPoolExecutor(8) as threads,
    ):
        _start_jobs(cluster, source, when)
        list(threads.map(lambda state: start_rollout(client, f"{when}-{state}"), ROLLOUTS[when]))
    with connect(cluster, ORDERS) as client, connect(source, f"{when}-mirror") as mirrored:
        client.put(f"{when}-row/waiting", '{"total": 3}')
        client.remove(f"{when}-row/removed")
        mirrored.put("waiting", when)
        mirrored.delete("deleted")
    if when == TIMES[-1]:
        with connect(cluster, METERS) as client:
            client.rollouts.abort(f"{when}-aborting")
            client.rollouts.undo(f"{when}-undoing")
    return _write_credentials(cluster, when)


def _write_queue(cluster: ProcessCluster, when: str) -> None:
    with connect(cluster, ORDERS) as client:
        client.put(f"{when}/before", "only a copy has it")
        client.changes.create(when, prefix=f"{when}/")
        client.put_many({f"{when}/confirmed": "1", f"{when}/aside": "2"})
        refusals = {f"{when}/aside".encode(): "it is wrong"}
        client.changes.follow(when, lambda page: refusals if page.changes else None, once=True)
        client.put(f"{when}/waiting", "3")
        client.put(f"{when}/expiring", b"\xff", ttl_ms=NINE_YEARS_MS)
        client.delete(f"{when}/confirmed")
        client.changes.create(f"{when}-copy", prefix=f"{when}/", copies=True, starts_over=True)


def _write_limits(cluster: ProcessCluster, when: str) -> None:
    limits = f"--max-keys {KEYS_MAX} --max-bytes 1GiB --max-rate 5000 --max-bandwidth 1GiB --max-watches 7"
    command(cluster, f"namespace set {when}-limited {limits}")
    if when == TIMES[-1]:
        command(cluster, f"namespace set {when}-limited --eviction lfu")
    with connect(cluster, f"{when}-limited") as client:
        for number in range(KEYS_MAX):
            client.put(f"key/{number}", when)


@contextmanager
def django_cache(cluster: ProcessCluster, when: str) -> Iterator[HoldfastCache]:
    with connect(cluster, ORDERS) as client, warnings.catch_warnings():
        warnings.simplefilter("ignore", CacheKeyWarning)  # one key is too long for memcached
        options = {"CLIENT": client, "CACHE_TIMEOUT": WITHIN_S, "FOLLOW_TRANSACTIONS": False}
        yield HoldfastCache(None, {"KEY_PREFIX": f"{when}:site", "OPTIONS": options})


def _start_jobs(cluster: ProcessCluster, source: ProcessCluster, when: str) -> None:
    sql(cluster.home / DATABASE, f"CREATE TABLE {when} (id TEXT PRIMARY KEY, total INTEGER NOT NULL)")
    command(
        cluster, f"write-behind create {when} --prefix {when}-row/ --table {when} --column total -n {ORDERS}"
    )
    command(cluster, f"mqtt create {when}-bridge --to broker --prefix {when} --allow desired -n {METERS}")
    with connect(cluster, ORDERS) as client:
        for key, value in (("refused", "{}"), ("removed", '{"total": 1}'), ("stored", '{"total": 2}')):
            client.put(f"{when}-row/{key}", value)
    with connect(source, f"{when}-mirror") as mirrored:
        mirrored.put("deleted", when)
        mirrored.put("copied", when, ttl_ms=NINE_YEARS_MS)
    command(cluster, f"mirror create {when}-mirror --from {source.endpoints} --destination source")

    def have_arrived() -> bool:
        stored = queues(cluster, ORDERS)[f"write-behind.{when}"]
        return not stored["waiting"] and len(values(cluster, f"{when}-mirror")) == len(("deleted", "copied"))

    eventually(have_arrived, "the table and the mirror have the keys")
    if when == TIMES[-1]:
        command(cluster, f"job pause {when}-bridge --wait 30s -n {METERS}")


def start_rollout(client: holdfast.BlockingClient, name: str) -> None:
    """It sets `level` to 9 on two devices. Its name ends with the state that it is to reach."""
    state = name.partition("-")[2]
    for level, device in enumerate(devices_of(name)):
        # To a standing rollout, an earlier value would be an exception.
        earlier = {"other" if state == "standing" else "level": level}
        client.devices.update(device, earlier, labels={"group": name})
        client.devices.sync(device, reported=earlier)
    rules = {"canary": 1, "soak": 0, "deadline": 1 if state == "aborted" else 3600}
    client.rollouts.start(name, {"level": 9}, labels={"group": name}, standing=state == "standing", **rules)
    eventually(lambda: client.rollouts.get(name).counts["pending"] == 1, f"{name} has written its canary")
    if state in ("standing", "done", "undone", "undoing"):
        follow_rollout(client, name)
    if state == "aborted":  # the canary fetches the change, and never reports it
        for device in devices_of(name):
            client.devices.sync(device)
    elif state == "paused":
        client.rollouts.pause(name)
    elif state == "undone":
        client.rollouts.undo(name)
        follow_rollout(client, name, is_undone=True)
    if state not in ("aborting", "undoing"):
        eventually(lambda: client.rollouts.get(name).state == state, f"{name} is {state}")


def devices_of(rollout: str) -> list[str]:
    return [f"{rollout}-0", f"{rollout}-1"]


def follow_rollout(client: holdfast.BlockingClient, name: str, *, is_undone: bool = False) -> None:
    """Its devices report what is desired, until the rollout is done or standing, or else undone."""

    def has_succeeded() -> bool:
        for device in devices_of(name):
            if delta := client.devices.get(device).delta:
                client.devices.sync(device, reported=delta)
        rollout = client.rollouts.get(name)
        if is_undone:
            return rollout.state == "undone"
        return rollout.is_settled and rollout.counts["succeeded"] == len(devices_of(name))

    eventually(has_succeeded, f"{name} has reached its devices")


def _write_credentials(cluster: ProcessCluster, when: str) -> Found:
    """Stored and signed tokens. Of each, one is valid, one is revoked, and one is of a revoked device."""
    tokens = {}
    for form, key in (("stored", ""), ("signed", f"--key {cluster.home}/{when}.key")):
        for fate in ("valid", "revoked", "shut-out"):
            device = f"{when}-{form}-{fate}"
            command(cluster, f"device set {device} level=1 -n {METERS}")
            tokens[device] = command(cluster, f"token create meters --device {device} {key} --ttl never")[
                "secret"
            ]
        command(cluster, f"token revoke {tokens[f'{when}-{form}-revoked']}")
        command(cluster, f"certs revoke --device {when}-{form}-shut-out")
    command(cluster, f"certs revoke {when.encode().hex():0<64}")
    eventually(lambda: not command(cluster, "auth status")["nodes_behind"], "all nodes have the rights")
    return tokens


def find(cluster: ProcessCluster, tokens: Found) -> Found:
    """What the SDK and the command line find while no worker runs. It changes nothing."""
    with connect(cluster, JOBS) as client:
        jobs = {text(item.key): json.loads(item.value) for item in client.scan()}
    found = {
        "queues": queues(cluster, ORDERS),
        "job keys": jobs,
        "jobs": {f"{job['namespace']}/{job['name']}": job for job in command(cluster, "job list")["jobs"]},
        "rollouts": _rollouts(cluster),
        "namespaces": {each["name"]: each for each in command(cluster, "namespace list")},
        "revocations": command(cluster, "certs revoked"),
        "credentials": {device: _answers(cluster, device, token) for device, token in tokens.items()},
        "django": {when: _django(cluster, when) for when in TIMES},
    }
    return steady(found)


def find_mirrors(cluster: ProcessCluster, source: ProcessCluster) -> Found:
    """The keys at both ends, and the changes that wait at the source."""
    return {
        name: {
            "mirror": values(cluster, name),
            "source": values(source, name),
            "queues": queues(source, name),
        }
        for name in (f"{when}-mirror" for when in TIMES)
    }


def steady(value: Any, without: tuple[str, ...] = CHANGING) -> Any:
    """JSON without these keys, at any depth."""
    if isinstance(value, dict):
        return {key: steady(inner, without) for key, inner in value.items() if key not in without}
    return [steady(inner, without) for inner in value] if isinstance(value, list) else value


def corrected(value: Any) -> Any:
    """Listed jobs without two wrong results: 0.3.0 gave those that did not run a connection and a lag."""
    if not isinstance(value, dict):
        return value
    right = {"doing": ""} if value.get("doing") == "connected" else {}
    if "lag_keys" in value.get("details", ()):
        right["details"] = value["details"] | {"lag_keys": None}
    return {key: corrected(inner) for key, inner in value.items()} | right


def values(cluster: ProcessCluster, namespace: str) -> Found:
    """Key -> value, and whether it expires."""
    with connect(cluster, namespace) as client:
        return {text(item.key): [text(item.value), item.ttl_ms > 0] for item in client.scan()}


def queues(cluster: ProcessCluster, namespace: str) -> Found:
    """Consumer -> its settings, and the changes that wait or are set aside."""
    found = {}
    with connect(cluster, namespace) as client:
        for each in client.changes.list():
            found[each.name] = {
                name: getattr(each, name) for name in ("id", "stores", "copies", "starts_over")
            }
            found[each.name] |= {"prefix": text(each.prefix), "bytes_max": each.bytes_max}
            for what, refused in (("waiting", False), ("set aside", True)):
                found[each.name][what] = changes_of(
                    client.changes.take(each.name, refused=refused, peek=True)
                )
    return found


def changes_of(page: Any) -> Found:
    return {
        text(c.key): [c.kind.name, text(c.value), c.revision, c.ttl_ms > 0, c.refusal, c.copied]
        for c in page.changes
    }


def _rollouts(cluster: ProcessCluster) -> Found:
    with connect(cluster, METERS) as client:
        return {
            rollout.name: {
                **vars(client.rollouts.get(rollout.name)),
                "outcomes": _outcomes(client, rollout.name),
                "levels": levels(client, rollout.name),
            }
            for rollout in client.rollouts.list()
        }


def _outcomes(client: holdfast.BlockingClient, name: str) -> Found:
    """Those of a standing rollout are known only once the upgrade is finalized."""
    devices = () if name.endswith("-standing") else client.rollouts.devices(name)
    return {each.device: each.outcome for each in devices}


def with_groups(rollouts: Found) -> Found:
    """Recorded rollouts as they are today: a group stands also after a restore, and no device has `left`."""
    group = {"state": "standing", "outcomes": {}}
    return {
        name: steady(rollout, ("left",)) | (group if name.endswith("-standing") else {})
        for name, rollout in rollouts.items()
    }


def levels(client: holdfast.BlockingClient, rollout: str) -> list[int | None]:
    """The desired values of a rollout's devices."""
    return [client.devices.get(device).desired.get("level") for device in devices_of(rollout)]


def _answers(cluster: ProcessCluster, device: str, token: str) -> list[Any]:
    """What a token gets for its own document, and for that of another device."""
    found = []
    for name in (device, devices_of("tail-done")[0]):
        try:
            with connect(cluster, METERS, token) as client:
                found.append(dict(client.devices.get(name).desired))
        except holdfast.HoldfastError as refusal:
            found.append(refusal.reason.name)
    return found


def _django(cluster: ProcessCluster, when: str) -> Found:
    with django_cache(cluster, when) as cache:
        found = {key[:20]: cache.get(key, "missing") == value for key, value in DJANGO.items()}
        return found | {"version 2": cache.get("number", version=2)}
