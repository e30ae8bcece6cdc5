"""Has a node check the writes of a dry run, by sending them in transactions that cannot take effect.

The node validates a branch that never runs as it does real writes: the namespace, permissions, sizes, shards
and whether it accepts writes at all. It checks the conditions of steps in a branch whose last step must fail.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any

from holdfast import Compare, Step
from holdfast._admin.clients import is_fake, map_of
from holdfast._shared.job_keys import DEFINITIONS, JOBS_NAMESPACE
from holdfast._shared.protocol.arguments import TXN_OPERATIONS_MAX, key_range
from holdfast._shared.retry import is_transient
from holdfast.errors import ConditionFailedError, HoldfastError, Reason, error
from holdfast.keys import KeyRange

from holdfast_cli.calls import open_admin
from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options, note
from holdfast_cli.data.client import Freshness, call_cluster
from holdfast_cli.data.scan import PAGE_KEYS, pages
from holdfast_cli.lazy import placement_pb2 as pb

if TYPE_CHECKING:
    from holdfast.client import Client

    from holdfast_cli.data.txn_spec import Transaction
    from holdfast_cli.files.rows import Row

KEY_OVERHEAD_BYTES = 64
"""What a key counts against a quota besides its name and value."""
UNREACHED_REVISION = 2**63 - 1
STORED_CHECK_S = 2.0


async def try_each(client: Client, steps: Iterable[Step]) -> None:
    """Raises the HoldfastError with which the cluster would refuse one of these separate writes."""
    for step in steps:
        await client.txn(otherwise=[step])


async def try_delete(client: Client, key: bytes, if_revision: int | None, *, remove: bool, wait: bool) -> int:
    """Returns how many keys a delete of one key would delete, or raises its refusal."""
    await try_each(client, [(Step.remove if remove else Step.delete)(key, if_revision=if_revision)])
    reading = await client.get(key)
    if if_revision not in (None, reading.revision):
        message = f"the key has revision {reading.revision}, not {if_revision}"
        raise error(Reason.CONDITION_FAILED, message)
    if wait:
        await _check_stored(client, key)
    return int(reading.found)


async def _check_stored(client: Client, key: bytes) -> None:
    """Warns if no write-behind job stores the key, which the real run finds out only after its write."""
    try:
        await client.changes.wait(key, timeout_s=STORED_CHECK_S)
    except HoldfastError as failure:  # any other is about an earlier change of the key
        if failure.reason is Reason.UNKNOWN_CONSUMER:
            note(f"warning: the key would be deleted only in the cluster: {failure.message}")


async def try_range(client: Client, bounds: dict[str, Any], *, paged: bool) -> int:
    """Returns how many keys a range has, or raises the refusal of its delete.

    A range that needs --paged causes only a note, because the dry run is how users count its keys.
    """
    keys, name = key_range(**bounds), client.namespace
    count, outer = 0, {keys.start or b"\0"}
    async for page in pages(client, bounds, None, keys_only=True, fresh=Freshness()):
        count += len(page.items)
        found = [item.key for item in page.items]
        outer = {min(outer), max([*outer, *found])}
        if name == JOBS_NAMESPACE and any(key.startswith(DEFINITIONS.encode()) for key in found):
            advice = "use `holdfast job delete NAMESPACE/NAME`"
            raise error(Reason.CONDITION_FAILED, f"the range has a job: {advice}")
    await try_each(client, map(Step.delete, sorted(outer)))
    shards = map_of(client)
    places = shards.units_of(name).places_of(keys) or KeyRange(b"", b"")
    is_divided = len(shards.overlapping(name, places)) > 1
    if (count > PAGE_KEYS or is_divided) and not paged:
        note(f"at most {PAGE_KEYS} keys of one shard can be deleted atomically: add --paged")
    return count


async def try_transaction(options: Options, client: Client, transaction: Transaction) -> None:
    """Raises the HoldfastError with which the cluster would refuse the transaction, and warns of a quota."""
    compares, then, otherwise = transaction
    if compares:
        holds = (await client.txn(compares)).succeeded  # their keys share a shard, so any can stand for all
        never = [Compare.exists(compares[0].key), Compare.absent(compares[0].key)]
        await client.txn(never, then=[*then, *otherwise])
    else:
        holds = True
        await client.txn(otherwise=[*then, *otherwise])
    branch, steps = ("then", then) if holds else ("otherwise", otherwise)
    await _try_conditions(client, compares, branch, steps)
    puts = [step for step in steps if step.kind in ("put", "increment")]
    size_bytes = sum(len(step.key) + len(step.value or b"") + KEY_OVERHEAD_BYTES for step in puts)
    await check_quota(options, client, len(puts), size_bytes, are_distinct=False)


async def _try_conditions(client: Client, compares: list[Compare], branch: str, steps: list[Step]) -> None:
    """Runs the steps and one more that fails, so that none takes effect. Raises an earlier failure."""
    steps = steps[: TXN_OPERATIONS_MAX - 1]  # in a full transaction, the last has to make room
    if not (written := [step.key for step in steps if step.kind != "get"]):
        return
    steps = [*steps, Step.delete(written[0], if_revision=UNREACHED_REVISION)]
    try:
        if branch == "then":
            await client.txn(compares, then=steps)
        else:
            await client.txn(compares, otherwise=steps)
    except ConditionFailedError as failure:
        if failure.field != f"txn.{branch}[{len(steps) - 1}]":
            raise


class Extent:
    """The size of the rows that `load` would write, and their lowest and highest key."""

    def __init__(self) -> None:
        self._keys = self._bytes = 0
        self._lowest = self._highest = b""

    def add(self, row: Row) -> None:
        self._keys += 1
        self._bytes += len(row.key) + len(row.value) + KEY_OVERHEAD_BYTES
        self._lowest, self._highest = min(self._lowest or row.key, row.key), max(self._highest, row.key)

    async def check(self, options: Options, client: Client, *, has_repeats: bool) -> None:
        """Checks the permissions and the quota. A prefix that covers the outer keys covers all the others."""
        await try_each(client, [Step.put(key, b"") for key in (self._lowest, self._highest) if key])
        await check_quota(options, client, self._keys, self._bytes, are_distinct=not has_repeats)


async def check_quota(
    options: Options, client: Client, keys: int, size_bytes: int, *, are_distinct: bool
) -> None:
    """Refuses writes that cannot fit, and warns of those that fit only if they replace keys."""
    if is_fake(client) or not keys:
        return
    async with open_admin(options) as admin:
        listed = await admin.list_namespaces(pb.ListNamespacesRequest())
    for space in (each for each in listed.namespaces if each.name == client.namespace):
        evicts = space.eviction != space.EVICTION_NOEVICT
        for unit, own in (("keys", keys), ("bytes", size_bytes)):
            used, limit = getattr(space, unit), getattr(space.limits, unit)
            text = f"the writes have {own} {unit}, and namespace {space.name} holds {used} of at most {limit}"
            if 0 < limit < own and are_distinct and not evicts:
                raise CommandError(f"{text}: raise its --max-{unit}. Nothing was written", EXIT_REFUSED)
            if 0 < limit < used + own:
                note(f"warning: {text}, so {'keys may be evicted' if evicts else 'they may be refused'}")


def check_if_reachable(options: Options, namespace: str, check: Callable[[Client], Awaitable[Any]]) -> None:
    """Runs a check for the dry run of a file, which must work without a cluster too."""
    try:
        call_cluster(options, namespace, None, check)
    except CommandError as failure:
        if not (failure.cause and is_transient(failure.cause.reason)):
            raise
        note(f"only the file is checked, not whether the cluster would accept it: {failure.cause}")
