"""`holdfast device ...`: shows and changes device documents."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.device_names import device_name_error
from holdfast._shared.documents import patches
from holdfast._shared.text import printable
from holdfast.errors import ConditionFailedError, InvalidError, PermissionDeniedError

from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import (
    CommandError,
    Function,
    Options,
    command_group,
    dry_run_option,
    in_namespace,
    note,
    print_staleness,
    subcommand,
)
from holdfast_cli.data.client import call_cluster, wait_option, wait_until_stored
from holdfast_cli.devices import assignments, changes, finding, retiring, showing, syntax_hints
from holdfast_cli.devices import transfer_commands as transfer
from holdfast_cli.files import device_lists
from holdfast_cli.lazy import cache_pb2
from holdfast_cli.output import (
    Columns,
    Fields,
    json_fields,
    print_json,
    print_notes,
    print_result,
    print_rows,
    time_text,
)
from holdfast_cli.parameters import LABEL

if TYPE_CHECKING:
    from holdfast._admin.methods import Admin
    from holdfast.devices import Changes, Device, Devices, Updated


LINE_CHARS_MAX = 1000
_FILE = click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True)

EXAMPLES = """
# First create a namespace that never evicts
$ holdfast namespace create fleet --hashed --noevict

# Change a setting, and see whether the device has applied it
$ holdfast device set lamp-17 brightness=80 -n fleet
$ holdfast device show lamp-17 -n fleet
"""
_EXAMPLES = {
    "show": "# Show the desired and reported value of each field\n$ holdfast device show lamp-17 -n fleet",
    "set": "# Set two settings and a label\n"
    "$ holdfast device set lamp-17 mode=eco net/mtu=1400 --label site=oslo -n fleet\n\n"
    "# Replace a whole object instead of merging into it\n"
    '$ holdfast device set lamp-17 \'wifi={"ssid":"guest"}\' --replace-path wifi -n fleet',
    "unset": "# Delete a setting\n$ holdfast device unset lamp-17 net/mtu -n fleet",
    "reset": "# Return to the group's default\n$ holdfast device reset lamp-17 net/mtu -n fleet",
    "sync": "# Report as the device would, and get its settings\n"
    "$ holdfast device sync lamp-17 mode=eco -n fleet",
    "list": finding.LIST_EXAMPLES,
    "watch": finding.WATCH_EXAMPLES,
    "history": "# Show the changes to a device's desired settings\n"
    "$ holdfast device history lamp-17 --section desired -n fleet",
    "delete": "# Delete a device\n$ holdfast device delete lamp-17 -n fleet",
    "retire": "# Lock a device out for good, and delete it\n$ holdfast device retire lamp-17 -n fleet\n\n"
    "# Preview that for a list of devices\n$ holdfast device retire --devices names.txt --dry-run -n fleet",
    "schema": "# Refuse settings that do not match a schema from now on\n"
    "$ holdfast device schema --file lamp.schema.json -n fleet",
}


def register(root: click.Group) -> None:
    group = command_group(root, "device", "Shows and changes device settings.", EXAMPLES)
    for function in (
        show,
        set_fields,
        unset,
        reset,
        sync,
        finding.list_devices,
        finding.watch,
        history,
        delete,
        retire,
        schema,
    ):
        name = function.__name__.partition("_")[0]
        subcommand(group, name, _EXAMPLES[name])(function)
    transfer.register(group)


def _patch_options(function: Function) -> Function:
    function = click.option(
        "--replace", is_flag=True, help="Replace each section that you give, deleting its other fields."
    )(function)
    function = click.option(
        "--file", type=_FILE, help="Read a JSON merge patch from this file (- reads stdin)."
    )(function)
    function = click.option(
        "--literal",
        is_flag=True,
        help="Accept new names even if they look like mistakes, such as net.mtu, lamp-* or desired.",
    )(function)
    return click.argument("device")(click.argument("words", metavar="[PATH=VALUE]...", nargs=-1)(function))


_if_revision = click.option(
    "--if-revision", type=click.IntRange(0, 2**63 - 1), help="Only if the section still has this revision."
)
_if_version = click.option(
    "--if-version", type=click.IntRange(0, 2**31 - 1), help="Only if the document still has this version."
)


def _call_devices[T](
    options: Options, namespace: str, call: Callable[[Devices], Awaitable[T]], *, writes: bool = False
) -> T:
    return call_cluster(options, namespace, None, lambda client: call(client.devices), writes=writes)


def _existing[T](value: T | None, device: str, namespace: str) -> T:
    if not value:
        message = f"namespace {namespace} has no device {device!r}"
        if syntax_hints.is_like_several(device):
            message += "; a name is not a pattern or list: `device list --prefix` finds devices"
        raise CommandError(message)
    return value


async def _read_before_update(devices: Devices, device: str, *, literal: bool) -> tuple[Device | None, bool]:
    """Returns the document that is about to be patched, and whether the device is surely new."""
    document = None
    is_new = False
    with suppress(PermissionDeniedError):  # the caller may have only the write permission
        document = await devices.get(device)
        is_new = document is None
    if document is None and not literal:
        await syntax_hints.check_new_device(devices, device)
    return document, is_new


def _print_update(options: Options, device: str, done: Updated, *, is_new: bool = False) -> None:
    """Prints the result of an update.

    `is_new` is used if the response does not say whether the device was created.
    """
    created = done.created or (is_new and done.changed is None)
    if created:
        note(f"device {device!r} is created")
    if options.is_json:
        fields = {"version": done.version, "created": created, "changed": done.changed, "resent": done.resent}
        print_json({"device": device, "revision": int(done), **fields, "superseded": done.superseded})
    elif done.superseded:
        click.echo(f"revision {done}: superseded, because the document has a newer row version")
    elif done.changed is None:
        click.echo(f"revision {done}: applied, but the node has not reported whether anything has changed")
    else:
        titled = {
            "": done.changed.get("desired"),
            "labels ": done.changed.get("labels"),
            "sent again ": done.resent,
        }
        parts = [
            title + showing.cut(patches.dumps(patch), LINE_CHARS_MAX)
            for title, patch in titled.items()
            if patch
        ]
        click.echo(f"revision {done}: {', '.join(parts) or 'nothing has changed'}")


def _warn_of_merge(
    words: tuple[str, ...], patch: Fields, before: Fields, replaced: list[patches.Path]
) -> None:
    """Tells the user which old fields a merge keeps, as PATH={...} looks like a replacement."""
    if not assignments.are_assignments(words):
        return
    kept = patches.fields(patches.merged(before, patch)).keys() - patches.fields(patch).keys()
    for word in words:
        path = assignments.path_of(word.partition("=")[0])
        names = sorted(patches.where(each) for each in kept if each[: len(path)] == path)
        if names and not any(path[: len(each)] == each for each in replaced):
            note(
                f"objects are merged, which keeps {showing.cut(', '.join(names), LINE_CHARS_MAX)}; to set"
                f" the whole object, add --replace-path {syntax_hints.quoted(path)}"
            )


@click.argument("device")
@in_namespace
def show(options: Options, device: str, namespace: str) -> None:
    """Shows a device's desired settings next to the values that it has reported.

    REVISION and TIME refer to the desired value, if there is one. SOURCE says whether it is the device's own,
    a rollout's, a group's default, or a fallback: what the device had reported before it got a value that it
    has lost again. A default that does not apply follows in parentheses. The connection state and rejected
    requests are known only for devices that use an MQTT bridge. The exit code is 1 if the device does not
    exist.

    DIFFERS is unknown if the reported value agrees, but came from a backup, a mirror or an import.
    """
    document = _existing(
        _call_devices(options, namespace, lambda devices: devices.get(device)), device, namespace
    )
    print_staleness([document.age_ms])
    if options.is_json:
        print_json(showing.all_fields(document))
    else:
        showing.print_device(document)


@_patch_options
@click.option(
    "--replace-path", "paths", metavar="PATH", multiple=True,
    help="Replace only this object, deleting its other fields. May be repeated.",
)  # fmt: skip
@click.option(
    "--resend", is_flag=True, help="Send the given values to the device even if they have not changed."
)
@click.option("--label", "labels", type=LABEL, multiple=True, help="Set a label. May be repeated.")
@click.option(
    "--row-version", type=click.IntRange(0, 2**64 - 1), metavar="N",
    help="Replace the device's own values, and any labels given, with this version of a database row, unless"
    " a newer one is stored.",
)  # fmt: skip
@click.option("--live", is_flag=True, help="With --row-version: the row exists, although it is empty.")
@_if_revision
@_if_version
@wait_option
@in_namespace
def set_fields(
    options: Options, device: str, words: tuple[str, ...], file: Path | None, literal: bool, replace: bool,
    paths: tuple[str, ...], labels: tuple[tuple[str, str], ...], wait: bool, namespace: str, **given: Any,
) -> None:  # fmt: skip
    """Changes desired settings and labels atomically, and prints what has changed.

    PATH is a field name, or several names separated by / for a nested field. VALUE is parsed as JSON if
    possible, and is text otherwise: 30 is a number, and '"30"' is text. You can also give a single JSON
    object instead of the PATH=VALUE pairs. Objects are merged into the stored ones.
    """
    typed = assignments.patch_of(words, file, "desired")
    is_row = given["row_version"] is not None
    if typed is None and not labels:
        raise click.UsageError("give PATH=VALUE or --file, or --label")
    if typed is None and (paths or given["resend"] or is_row):
        raise click.UsageError("give PATH=VALUE or --file")
    _check_combinations(replace=replace, has_paths=bool(paths), is_row=is_row, is_live=given["live"])
    replaced = _replaced_paths(paths, typed)
    given["replace"] = ["desired" + patches.pointer(path) for path in replaced] or replace
    escape_hint = "" if literal else "If this is one value, add --literal"
    given["labels"] = assignments.labels_of(labels, escape_hint) or None

    async def work(devices: Devices) -> tuple[Updated, bool]:
        document, is_new = await _read_before_update(devices, device, literal=literal)
        before: Fields = document.desired if document else {}
        patch = _checked_patch(typed, words, before, literal=literal)
        done = await devices.update(device, patch, **given)
        if patch and not (replace or is_row):
            _warn_of_merge(words, patch, before, replaced)
        return done, is_new

    done, is_new = _call_devices(options, namespace, work, writes=True)
    if wait:
        call_cluster(options, namespace, None, lambda client: wait_until_stored(client, device, int(done)))
    _print_update(options, device, done, is_new=is_new)
    if is_row and not (done.superseded or given["live"] or labels or patches.merged({}, typed or {})):
        note("a row without settings or labels is deleted, and gets no default: if it exists, add --live")
    if typed and done.changed == {} and not (done.resent or done.superseded or given["resend"]):
        note("nothing is sent to the device; --resend sends the values again")


def _check_combinations(*, replace: bool, has_paths: bool, is_row: bool, is_live: bool) -> None:
    if replace and has_paths:
        raise click.UsageError("give --replace or --replace-path, not both")
    if is_row and has_paths:
        raise click.UsageError("--row-version cannot be combined with --replace-path")
    if is_live and not is_row:
        raise click.UsageError("--live needs --row-version")


def _replaced_paths(paths: tuple[str, ...], typed: patches.Json | None) -> list[patches.Path]:
    replaced = [assignments.path_of(path) for path in paths]
    for path in replaced:
        if patches.at(typed, path) is None:
            raise click.UsageError(
                f"--replace-path {syntax_hints.quoted(path)}: name an object that this command sets"
            )
    return replaced


def _checked_patch(
    patch: Fields | None, words: tuple[str, ...], before: Fields, *, literal: bool
) -> Fields | None:
    if patch is None or literal:
        return patch
    is_typed = bool(words) and assignments.are_assignments(words)
    return syntax_hints.checked_patch(patch, before, is_typed=is_typed, is_argument=bool(words))


@click.argument("device")
@click.argument("paths", metavar="[PATH]...", nargs=-1)
@click.option("--label", "labels", metavar="NAME", multiple=True, help="Delete a label. May be repeated.")
@_if_revision
@in_namespace
def unset(
    options: Options,
    device: str,
    paths: tuple[str, ...],
    labels: tuple[str, ...],
    if_revision: int | None,
    namespace: str,
) -> None:
    """Deletes desired settings and labels.

    A setting then has no value, even if the device's group has a default. `device reset` returns to that.
    """
    if not paths and not labels:
        raise click.UsageError("give a PATH or --label")
    wanted: Fields = {"desired": {*map(assignments.path_of, paths)}, "labels": {(name,) for name in labels}}

    async def work(devices: Devices, attempts: int = 10) -> Updated:
        document = _existing(await devices.get(device), device, namespace)
        given: Fields = {name: _deleting(document, name, each) for name, each in wanted.items() if each}
        seen = max(getattr(document, name).revision for name in given)
        expected = seen if if_revision is None else if_revision
        try:
            return await devices.update(device, **given, if_revision=expected)
        except ConditionFailedError:
            if if_revision is not None or not attempts:
                raise
            return await work(devices, attempts - 1)

    _print_update(options, device, _call_devices(options, namespace, work, writes=True))


def _deleting(device: Device, section: str, paths: set[patches.Path]) -> patches.Json:
    """Builds a patch that deletes the given paths.

    Missing paths are left out, because the patch would create their parent objects.
    """
    values = getattr(device, section)
    present = {path[:depth] for path in patches.fields(values) for depth in range(1, len(path) + 1)}
    patch: patches.Json = {}
    for path in sorted(paths):
        if path not in present:
            syntax_hints.check_missing(path, values)
            note(f"{patches.where((section, *path))} is not set")
        elif not any(path[:depth] in paths for depth in range(len(path))):
            patches.put(patch, path, None)
    return patch


@click.argument("device")
@click.argument("paths", metavar="PATH...", nargs=-1, required=True)
@_if_revision
@_if_version
@in_namespace
def reset(options: Options, device: str, paths: tuple[str, ...], namespace: str, **conditions: Any) -> None:
    """Gives settings back to the device's groups.

    It removes the device's own values, and ends an `unset`. Each field then has its group's default, or
    disappears.
    """
    wanted = [*map(assignments.path_of, paths)]

    async def work(devices: Devices) -> Updated:
        with suppress(PermissionDeniedError):  # the caller may have only the write permission
            document = _existing(await devices.get(device), device, namespace)
            known = [*patches.fields(document.desired), *map(patches.path_of, document.defaults)]
            for path in wanted:
                if not any(each[: len(path)] == path for each in known):
                    syntax_hints.check_missing(path, document.desired)
                    text = f"{patches.where(path)} has neither a value nor a default"
                    if document.row_deleted:
                        text += ", because the device's row is deleted"
                    note(text)
        return await devices.reset(device, [*map(patches.pointer, wanted)], **conditions)

    _print_update(options, device, _call_devices(options, namespace, work, writes=True))


@_patch_options
@click.option(
    "--since",
    metavar="POINT",
    help="The sync point that the previous sync printed. Default: get all settings.",
)
@in_namespace
def sync(
    options: Options, device: str, words: tuple[str, ...], file: Path | None, literal: bool, replace: bool,
    since: str | None, namespace: str,
) -> None:  # fmt: skip
    """Syncs as the device would: reports values, and prints the settings that it has missed.

    Write the reported values in the same way as for `set`. The sync updates the time at which the device was
    last heard from.
    """
    report = assignments.patch_of(words, file, "reported")
    if replace and report is None:
        note("--replace does nothing without a report: '{}' deletes all reported fields")

    async def work(devices: Devices) -> Changes:
        before, is_new = await _read_before_update(devices, device, literal=literal)
        patch = _checked_patch(report, words, before.reported if before else {}, literal=literal)
        synced = await devices.sync(device, since, patch, replace=replace)
        if is_new:
            note(f"device {device!r} is created")
        return synced

    synced = _call_devices(options, namespace, work, writes=True)
    print_staleness([synced.age_ms])
    if options.is_json:
        print_json({"patch": synced.patch, "point": synced.point, "full": synced.full})
    else:
        print_json(synced.patch)
    extent = "all settings" if synced.full else "changes only"
    print_notes(options, f"{extent}; next time: --since {synced.point}")


@click.argument("device")
@click.option("--section", type=click.Choice(showing.SECTIONS), help="Only changes to this section.")
@click.option("--limit", type=click.IntRange(min=1), default=50, help="Maximum number of rows. Default: 50.")
@in_namespace
def history(options: Options, device: str, section: str | None, limit: int, namespace: str) -> None:
    """Shows who changed each field, when, and its old and new values.

    The history covers each section's last 1000 changes or 1 MiB, as far as they are within the latest 32 MiB
    of changes in its shard. An older change is shown only if its value is still current, with ? in the FROM
    column. To record users, and the time at which a document is deleted, run `holdfast auth namespace NAME
    --authors`.
    """
    current = _call_devices(options, namespace, lambda devices: devices.get(device))
    with sendable():
        key = cache_pb2.Key(namespace=namespace, key_text=device)

    async def read(admin: Admin) -> dict[str, Fields]:
        names = [section] if section and current else showing.SECTIONS  # any of them shows a deleted device
        asked = {name: cache_pb2.HistoryRequest(key=key, limit=1000, device_section=name) for name in names}
        return {name: json_fields(await admin.history(request)) for name, request in asked.items()}

    kept = call_admin(options, read)
    _existing(current or any(each["changes"] for each in kept.values()), device, namespace)
    rows = [row for row in changes.rows(device, kept, current) if section in (None, row["section"])]
    columns: Columns[Fields] = {
        "REVISION": "revision", "TIME": ("time_ms", time_text), "USER": changes.made_by,
        "FIELD": lambda row: row["section"] + printable(row["path"]),
        "FROM": lambda row: showing.cell(row["previous"]) if "previous" in row else "?",
        "TO": lambda row: showing.cell(row["value"]),
    }  # fmt: skip
    print_rows(options, rows[:limit], columns)
    if len(rows) > limit:
        advice = "raise --limit"
        if not section:
            advice += ", or choose a --section"
        note(f"there are older changes: {advice}")


@click.argument("device")
@_if_revision
@wait_option
@in_namespace
def delete(options: Options, device: str, if_revision: int | None, wait: bool, namespace: str) -> None:
    """Deletes a device's document, and its row in a write-behind table.

    If the device still has permission to sync, its next sync creates an empty document, and the device drops
    its settings. `device retire` prevents that. The exit code is 1 if there was no document. The row and the
    device's settings go even then, but --wait does not wait for that.
    """
    existed = _call_devices(
        options, namespace, lambda devices: devices.delete(device, if_revision=if_revision), writes=True
    )
    _existing(existed, device, namespace)
    if wait:
        call_cluster(options, namespace, None, lambda client: wait_until_stored(client, device, 0))
    command = f"holdfast device retire {shlex.quote(printable(device))} --missing-ok -n {namespace}"
    advice = f"it returns if it syncs again. To lock it out, run `{command}`"
    print_result(options, {"device": device, "deleted": True}, f"device {device!r} is deleted", advice)


@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option(
    "--devices", "file", type=_FILE, help="Retire the devices in this list (CSV or JSON; - reads stdin)."
)
@click.option("--missing-ok", is_flag=True, help="Also revoke names that have no document in the namespace.")
@click.option(
    "--bridges-only", is_flag=True,
    help="Retire them although access control is off, so that only MQTT bridges refuse them.",
)  # fmt: skip
@dry_run_option
@wait_option
@in_namespace
def retire(
    options: Options, names: tuple[str, ...], file: Path | None, dry_run: bool, wait: bool, namespace: str,
    **flags: bool,
) -> None:  # fmt: skip
    """Revokes the credentials of devices, and then deletes them, so that they cannot return.

    It revokes all tokens and certificates that name a device, for all namespaces, which needs the role admin.
    Once every node enforces that, it deletes the document and the named shadows, as `device delete` does. If
    it is interrupted, run it again. `certs unrevoke --device` lets a device in again, without its settings.
    """
    if bool(names) == (file is not None):
        raise click.UsageError("give either the names of devices, or --devices FILE")
    for name in names:
        error = device_name_error(name)
        if error:
            raise click.UsageError(error)
    listed = list(dict.fromkeys(names))
    if file is not None:
        listed = device_lists.names_in(file, device_name_error)
    retiring.Retirement(options, namespace, listed, **flags).run(dry_run=dry_run, wait=wait)


@click.option("--file", type=_FILE, help="Set the schema from this file (- reads stdin).")
@click.option("--remove", is_flag=True, help="Remove the schema, so that any settings are accepted again.")
@in_namespace
def schema(options: Options, file: Path | None, remove: bool, namespace: str) -> None:
    """Prints or sets the JSON Schema for desired settings.

    Existing documents are validated the next time they change.
    """
    if file is not None and remove:
        raise click.UsageError("give --file or --remove, not both")
    if file is None and not remove:
        print_json(_call_devices(options, namespace, lambda devices: devices.get_schema()))
        return
    rules = None if file is None else assignments.of_file(file, "schema")
    syntax_hints.warn_of_schema(rules or {})

    async def work(devices: Devices) -> str:
        with suppress(InvalidError):  # a stored schema that is not valid JSON can be replaced too
            if remove and await devices.get_schema() is None:
                return f"{namespace} has no schema: nothing has changed"
        await devices.set_schema(rules)
        if remove:
            return f"the schema of {namespace} is removed"
        return f"the schema of {namespace} is set"

    done = _call_devices(options, namespace, work, writes=True)
    print_result(options, rules, done)
