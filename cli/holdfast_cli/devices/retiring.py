"""Retires devices: revokes their credentials, and then deletes their documents.

Invariants:
- Whatever can be foreseen to fail is refused before the first revocation.
- No document is deleted until every node enforces the revocations.
- Every step can be repeated, so the same command finishes an interrupted one.
"""

from __future__ import annotations

import asyncio
import itertools
import shlex
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Final

from holdfast._admin.clients import admin_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.device_names import revocation_key
from holdfast._shared.jobs import tables
from holdfast._shared.jobs.records import Job
from holdfast._shared.text import printable
from holdfast.client import Client
from holdfast.devices import Device
from holdfast.errors import HoldfastError
from holdfast.v1 import access_pb2, placement_pb2
from holdfast.v1.types_pb2 import Mirror
from holdfast_worker.mqtt import topics

from holdfast_cli.access.devices import revocation_of
from holdfast_cli.commands import CommandError, Options, exit_code_of, note, run
from holdfast_cli.data.client import open_client, wait_until_stored
from holdfast_cli.output import count_text, print_result

CALLS_AT_ONCE: Final = 32
NAMES_SHOWN: Final = 3
POLL_S: Final = 0.2
BRIDGE_S: Final = 1.0
"""How long an MQTT bridge may take to learn of a revocation from the nodes."""
_WITHOUT_WRITES: Final = (Mirror.ROLE_FOLLOWING, Mirror.ROLE_PROMOTING, Mirror.ROLE_SUPERSEDED)


@dataclass
class Retired:
    """What the command does for one name.

    Attributes:
        revoked: Whether this command revokes it. Otherwise it was revoked already.
        deleted: Whether it has a document, which is deleted.
        shadows: Its named shadows, which are deleted too.
        kept: The other devices whose names begin with this one and a slash.
    """

    device: str
    revoked: bool
    deleted: bool = False
    shadows: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)


def _some(names: Iterable[str]) -> str:
    listed = [repr(name) for name in names]
    shown = ", ".join(listed[:NAMES_SHOWN])
    if len(listed) > NAMES_SHOWN:
        return f"{shown} and {len(listed) - NAMES_SHOWN} more"
    return shown


def _refusal(why: str) -> CommandError:
    return CommandError(f"{why}. Nothing is revoked or deleted")


async def _for_each[T](names: Iterable[str], call: Callable[[str], Awaitable[T]]) -> dict[str, T]:
    results: dict[str, T] = {}
    for batch in itertools.batched(names, CALLS_AT_ONCE, strict=False):
        results.update(zip(batch, await asyncio.gather(*map(call, batch)), strict=True))
    return results


def _has_row(device: Device) -> bool:
    """Returns whether a device copies a row that is not deleted. Earlier releases stored no `row_deleted`."""
    return device.row_version is not None and (bool(device.desired) or device.row_deleted is False)


class Retirement:
    """One run of `device retire`. Its methods raise CommandError and HoldfastError."""

    def __init__(
        self, options: Options, namespace: str, names: list[str], *, bridges_only: bool, missing_ok: bool
    ) -> None:
        self._options = options
        self._namespace = namespace
        self._names = names
        self._bridges_only = bridges_only
        self._missing_ok = missing_ok
        self._is_enforced = False
        self._bridges: list[topics.Settings] = []
        self._retired: dict[str, Retired] = {}
        self._with_rows: list[str] = []

    def run(self, *, dry_run: bool, wait: bool) -> None:
        async def work() -> None:
            async with open_client(self._options, self._namespace, writes=not dry_run) as client:
                await self._prepare(client)
                if not dry_run:
                    await self._carry_out(client, wait=wait)

        if not dry_run:
            self._options.announce_cluster()
        run(work(), writes=not dry_run, if_unknown="run the same command again")
        self._report(dry_run=dry_run)

    # ---- before anything changes ----

    async def _prepare(self, client: Client) -> None:
        admin = admin_of(client)
        # Like a revocation, this call needs the role admin, which may also delete every document.
        revocations = (await admin.list_revocations(access_pb2.ListRevocationsRequest())).revocations
        revoked = {each.key for each in revocations}
        self._retired = {name: Retired(name, revocation_key(name) not in revoked) for name in self._names}
        await self._check_writable(client)
        self._is_enforced = (await admin.get_access(access_pb2.GetAccessRequest())).enabled
        jobs = [each.job for each in await Jobs(client).entries(self._namespace)]
        self._bridges = [
            topics.Settings(allow=tuple(job.settings.get("allow", ())))
            for job in jobs
            if job.kind == topics.KIND
        ]
        self._check_enforceable()
        await self._find_shadows(client)
        shadows = [name for each in self._retired.values() for name in each.shadows]
        documents = await _for_each([*self._names, *shadows], client.devices.get)
        for each in self._retired.values():
            each.deleted = documents[each.device] is not None
        self._with_rows = [name for name, document in documents.items() if document and _has_row(document)]
        for job in jobs:
            if job.kind == tables.KIND and job.settings.get("devices"):
                self._check_unowned(job)
        self._check_known()

    async def _check_writable(self, client: Client) -> None:
        listed = await admin_of(client).list_namespaces(placement_pb2.ListNamespacesRequest())
        space = next((each for each in listed.namespaces if each.name == self._namespace), None)
        if space is None:
            raise _refusal(f"there is no namespace {self._namespace}: see `holdfast namespace list`")
        if space.mirror.role in _WITHOUT_WRITES:
            raise _refusal(
                f"namespace {self._namespace} takes no writes, because it is a mirror or was replaced by one:"
                f" retire devices in the primary cluster, {printable(space.mirror.peer)}"
            )

    def _check_enforceable(self) -> None:
        """Refuses devices that a revocation of their names would not keep away."""
        if not (self._is_enforced or self._bridges):
            raise _refusal(
                f"access control is off and namespace {self._namespace} has no MQTT bridge, so a revoked"
                " device could still sync: run `holdfast auth enable` first. For a device that is gone for"
                f" good, `holdfast device delete NAME -n {self._namespace}` is enough"
            )
        if not (self._is_enforced or self._bridges_only):
            raise _refusal(
                "access control is off, so the nodes would still serve a revoked device: run `holdfast auth"
                " enable` first. If it connects only through MQTT, add --bridges-only"
            )
        for name in self._names:
            thing = self._thing_of(name)
            if thing not in self._retired:
                raise _refusal(
                    f"{name!r} is a named shadow, which the MQTT bridge serves until {thing!r} is revoked:"
                    f" retire that, or run `holdfast device delete {shlex.quote(name)} -n {self._namespace}`"
                )

    def _thing_of(self, device: str) -> str:
        """Returns the thing of a device that some bridge takes for a named shadow, or else the device."""
        return min((bridge.thing_of(device) for bridge in self._bridges), key=len, default=device)

    async def _find_shadows(self, client: Client) -> None:
        """Sorts the names below each device into `shadows` and `kept`, with one scan of keys for all."""
        for each in self._retired.values():
            each.shadows.clear()
            each.kept.clear()
        prefix = f"{self._names[0]}/" if len(self._names) == 1 else ""
        async for item in client.scan(prefix=prefix, keys_only=True):
            with suppress(UnicodeError):  # such a key, like that of the schema, is no device
                name = item.key.decode()
                owner = self._retired.get(name.partition("/")[0])
                if owner is None or name in self._retired:
                    continue
                if self._thing_of(name) == owner.device:
                    owner.shadows.append(name)
                else:
                    owner.kept.append(name)

    def _check_unowned(self, job: Job) -> None:
        """Refuses the devices that a follow job keeps from being deleted."""
        table = job.settings.get("table", "")
        prefix = job.settings.get("prefix", "")
        owned = [name for name in self._with_rows if name.startswith(prefix)]
        if owned:
            raise _refusal(
                f"namespace {self._namespace} follows the table {printable(table)}, which has a row for"
                f" {_some(owned)}: delete the row, and then run this command again. To lock a device out"
                " before it loses its settings, first run `holdfast certs revoke --device NAME`"
            )

    def _check_known(self) -> None:
        """Refuses a name that may be mistyped, because the device that was meant would go on working."""
        unknown = [
            each.device
            for each in self._retired.values()
            if each.revoked and not (each.deleted or each.shadows)
        ]
        if unknown and not self._missing_ok:
            raise _refusal(
                f"namespace {self._namespace} has no device {_some(unknown)}: check the name and -n. To"
                " retire a device that has no document, add --missing-ok"
            )

    # ---- the changes ----

    async def _carry_out(self, client: Client, *, wait: bool) -> None:
        try:
            await self._revoke(client)
            await self._until_enforced(client)
            if any("named" in bridge.allow for bridge in self._bridges):
                await self._find_shadows(client)  # a thing could create more until now
            shadows = [name for each in self._retired.values() for name in each.shadows]
            existed = await _for_each([*shadows, *self._names], client.devices.delete)
        except HoldfastError as error:  # its usual text may claim that nothing was changed
            advice = "Some devices may be revoked but not deleted: run the same command again to finish"
            raise CommandError(f"{error.message}. {advice}", exit_code_of(error), error) from None
        for each in self._retired.values():
            each.deleted = existed[each.device]
        if wait:
            deleted = [name for name, has_existed in existed.items() if has_existed]
            await _for_each(deleted, lambda name: wait_until_stored(client, name, 0))

    async def _revoke(self, client: Client) -> None:
        admin = admin_of(client)
        for each in self._retired.values():
            if each.revoked:
                await admin.revoke_certificate(revocation_of(each.device, bridges_only=not self._is_enforced))

    async def _until_enforced(self, client: Client) -> None:
        admin = admin_of(client)
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._options.timeout_s
        while True:
            access = await admin.get_access(access_pb2.GetAccessRequest())
            behind = access.nodes_behind
            if not behind:
                break
            if clock() >= deadline:
                raise CommandError(
                    f"revoked {_some(self._names)}, but deleted nothing, because these nodes have not"
                    f" received the revocation: {', '.join(map(str, behind))}. Run the same command again"
                    " when `holdfast auth status` shows no node behind"
                )
            await asyncio.sleep(POLL_S)
        if self._bridges:
            await asyncio.sleep(BRIDGE_S)

    # ---- the result ----

    def _report(self, *, dry_run: bool) -> None:
        retired = list(self._retired.values())
        document = {
            "devices": [asdict(each) for each in retired],
            "bridges_only": not self._is_enforced,
            "dry_run": dry_run,
        }
        revoked = count_text(sum(each.revoked for each in retired), "device")
        deleted = count_text(sum(int(each.deleted) + len(each.shadows) for each in retired), "document")
        summary = f"would revoke {revoked} and delete" if dry_run else f"revoked {revoked} and deleted"
        print_result(self._options, document, f"{summary} {deleted} in {self._namespace}", *self._remarks())
        if self._with_rows:
            note(
                f"warning: {_some(self._with_rows)} came from a row of your database. Delete that too, or its"
                " next update creates the document again"
            )

    def _remarks(self) -> list[str]:
        retired = self._retired.values()
        titled = {
            "revoked already": [each.device for each in retired if not each.revoked],
            "without a document": [each.device for each in retired if not each.deleted],
            "named shadows": [name for each in retired for name in each.shadows],
            "kept, because no MQTT bridge takes them for named shadows": [
                name for each in retired for name in each.kept
            ],
        }
        remarks = [f"{title}: {_some(names)}" for title, names in titled.items() if names]
        if not self._is_enforced:
            remarks.append(
                "warning: access control is off, so only MQTT bridges refuse a revoked device. If it calls a"
                " node, it returns"
            )
        if self._bridges:
            remarks.append("an MQTT broker keeps accepting its connection: see `holdfast certs crl --help`")
        return [*remarks, "to let a device in again, run `holdfast certs unrevoke --device NAME`"]
