"""`holdfast namespace ...`: manages namespaces, the separate key sets with their own policies."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal

import click
from holdfast._shared.text import printable
from holdfast.errors import InvalidError
from holdfast.keys import NAMESPACE

from holdfast_cli.calls import Work, call_admin, sendable
from holdfast_cli.commands import (
    Options,
    cluster_options,
    command_group,
    dry_run_option,
    subcommand,
)
from holdfast_cli.confirmation import confirm_deletion
from holdfast_cli.consumers.command import consumer_fields, print_consumers
from holdfast_cli.data.client import call_cluster
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.namespace import advise, stats
from holdfast_cli.namespace.settings import (
    eviction_name,
    find,
    limit_fields,
    limit_options,
    limit_texts,
    list_all,
    set_limits,
    with_defaults,
)
from holdfast_cli.output import (
    Columns,
    Fields,
    json_fields,
    parse_bytes,
    print_change,
    print_json,
    print_rows,
    print_table,
    size_text,
    warn,
)
from holdfast_cli.parameters import BYTES, CountOrAuto

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import (
        CreateNamespaceRequest,
        CreateNamespaceResponse,
        DeleteNamespaceResponse,
        Namespace,
        SetNamespaceRequest,
        SetNamespaceResponse,
    )

EXAMPLES = """
# List all namespaces with their policies and sizes
$ holdfast namespace list

# Create a namespace that never evicts keys
$ holdfast namespace create alarms --noevict
"""

_LIST = """
# List all namespaces with their policies and sizes
$ holdfast namespace list
"""

_SHOW = """
# Show the policy, hit ratio, operations and refusals of one namespace
$ holdfast namespace show default
"""

_CREATE = """
# Never evict keys, and allow at most 256 MiB per shard
$ holdfast namespace create alarms --budget 256MiB --noevict

# Give a tenant a quota of 10 GiB and a rate limit of 5000 operations per second
$ holdfast namespace create shop --max-bytes 10GiB --max-rate 5000

# Start with four shards, and keep the keys of one device, such as device/17/mode, in the same shard
$ holdfast namespace create fleet --unit 2 --cut device/3 --cut device/5 --cut device/7

# Spread keys that start with a serial number evenly over eight shards, by hash
$ holdfast namespace create devices --unit 1 --hashed --shards 8
"""

_SET = """
# Change the budget
$ holdfast namespace set fleet --budget 512MiB

# Evict the keys that were used least recently, even those without a TTL
$ holdfast namespace set pages --eviction lru

# Find and count devices by their firmware without a scan
$ holdfast namespace set fleet --index reported/firmware

# Set one limit and remove another
$ holdfast namespace set fleet --max-keys 1M --max-rate none

# Keep five replicas of each shard; the planner adds them
$ holdfast namespace set alarms --replicas 5 --noevict
"""

_DELETE = """
# On a terminal, this asks you to type the name again
$ holdfast namespace delete fleet

# Delete it from a script, without a prompt
$ holdfast namespace delete fleet --confirm fleet

# Show what would be deleted
$ holdfast namespace delete fleet --dry-run
"""


def register(root: click.Group) -> None:
    group = command_group(root, "namespace", "Manages namespaces and their policies.", EXAMPLES)
    subcommand(group, "list", _LIST)(list_namespaces)
    subcommand(group, "create", _CREATE)(create)
    subcommand(group, "set", _SET)(set_policy)
    subcommand(group, "show", _SHOW)(show)
    subcommand(group, "advise", advise.EXAMPLES)(advise.advise)
    subcommand(group, "delete", _DELETE)(delete)


def namespace_fields(namespace: Namespace) -> Fields:
    """Returns the JSON fields of a namespace. A null budget means the default budget."""
    return {
        **json_fields(namespace, "name budget_bytes?"),
        "eviction": eviction_name(namespace),
        **json_fields(namespace, "strict_ttl leases replicas unit_parts unit_separator"),
        **json_fields(namespace, "hashed shards"),
        "compression": not namespace.uncompressed,
        "indexed_paths": list(namespace.indexed_paths),
        "keys": None if namespace.uncounted_shards else namespace.keys,
        "bytes": None if namespace.uncounted_shards else namespace.bytes,
        "memory_bytes": None if namespace.uncounted_shards else namespace.memory_bytes,
        "uncounted_shards": namespace.uncounted_shards,
        **limit_fields(namespace),
        **({"mirror": texts[0]} if (texts := _mirror_texts(namespace)) else {}),
    }


def _mirror_texts(namespace: Namespace) -> list[str]:
    """Describes the namespace's role in a mirror, or returns an empty list if it has none."""
    words = ("", "following", "being promoted from", "promoted from", "mirrored to", "superseded by")
    mirror = namespace.mirror
    return [f"{words[mirror.role]} {mirror.peer}"] if 0 < mirror.role < len(words) else []


def _set_eviction(message: Namespace | SetNamespaceRequest, name: str | None, noevict: bool | None) -> None:
    """Sets the fields for --eviction and --noevict. The cluster validates the policy's name."""
    if name is not None and noevict is not None and noevict != (name == "noevict"):
        raise click.UsageError(f"--eviction {name} contradicts {'--noevict' if noevict else '--evict'}")
    if name == "":
        raise click.UsageError("--eviction needs the name of a policy, such as lru")
    if noevict or name == "noevict":
        message.eviction = pb.Namespace.EVICTION_NOEVICT
    elif name == "expiring":
        message.eviction = pb.Namespace.EVICTION_EXPIRING
    elif name is not None or noevict is not None:
        message.eviction, message.eviction_policy = pb.Namespace.EVICTION_CLOCK, name or "default"


def _set_indexed_paths(message: Namespace | SetNamespaceRequest, paths: tuple[str, ...]) -> None:
    if not paths:
        return
    from holdfast._shared.indexed_paths import set_indexed_paths  # loads protobuf

    try:
        set_indexed_paths(message, () if paths == ("none",) else paths)
    except InvalidError as error:
        raise click.BadParameter(error.message.partition(": ")[2], param_hint="--index") from None


def _policy_text(namespace: Namespace) -> str:
    budget = size_text(namespace.budget_bytes) if namespace.budget_bytes else "default"
    words = [f"eviction {eviction_name(namespace)}", f"budget {budget}", f"{namespace.replicas} replicas"]
    if namespace.limits.bytes:  # a byte quota replaces the budget
        words.remove(f"budget {budget}")
    if namespace.unit_parts:
        words.append(f"unit of {namespace.unit_parts} key parts")
    flags = {
        "hashed": namespace.hashed,
        "strict ttl": namespace.strict_ttl,
        "leases": namespace.leases,
        "no compression": namespace.uncompressed,
    }
    words += [word for word, is_set in flags.items() if is_set]
    words += [f"index {printable(path)}" for path in namespace.indexed_paths]
    return ", ".join(words + limit_texts(namespace) + _mirror_texts(namespace))


@cluster_options
def list_namespaces(options: Options) -> None:
    """Lists all namespaces with their policies and sizes."""
    namespaces, warning = call_admin(options, list_all)
    warn(options, warning)
    columns: Columns[Namespace] = {
        "NAMESPACE": "name", "SHARDS": "shards", "KEYS": lambda each: _at_least(each, str(each.keys)),
        "SIZE": lambda each: _at_least(each, size_text(each.bytes)), "POLICY": _policy_text,
    }  # fmt: skip
    print_rows(options, namespaces, columns, namespace_fields)


def _at_least(namespace: Namespace, text: str) -> str | None:
    """Prefixes a statistic with `>=` if some shards are uncounted, or returns None if all are."""
    if namespace.uncounted_shards >= namespace.shards > 0:
        return None
    return f">= {text}" if namespace.uncounted_shards else text


@click.argument("name")
@cluster_options
def show(options: Options, name: str) -> None:
    """Shows a namespace's policy, its usage against its limits, its statistics and its consumers.

    The statistics are summed over all nodes. The recent ones cover the last 10 to 15 seconds, and the totals
    count from the start of each node.
    """

    async def read(admin: Connection) -> tuple[Namespace, str, Fields]:
        return *await find(admin, name), await stats.fetch(admin, name)

    namespace, warning, usage = call_admin(options, read)
    warn(options, warning)
    settings, consumers = namespace_fields(namespace), []
    if namespace.consumers:
        consumers = call_cluster(options, name, None, lambda client: client.changes.list())
    if options.is_json:
        print_json(settings | stats.json_of(usage) | {"consumers": list(map(consumer_fields, consumers))})
        return
    rows = {field.replace("_", " "): value for field, value in settings.items()}
    rows["indexed paths"] = printable(", ".join(namespace.indexed_paths)) or None
    if usage["index"]:
        rows["index"] = stats.index_text(usage)
    if namespace.limits.bytes:  # a byte quota replaces the budget
        del rows["budget bytes"]
    print_table(("FIELD", "VALUE"), list(rows.items()))
    stats.print_stats(settings | usage)
    if consumers:
        click.echo()
        print_consumers(options, consumers)


def _change(
    options: Options, work: Work[CreateNamespaceResponse | SetNamespaceResponse | DeleteNamespaceResponse],
    text: str, *, dry_run: bool,
) -> None:  # fmt: skip
    """Changes a namespace and prints the result, using `text` if the server gives no explanation."""
    changed = call_admin(
        options, work, writes=not dry_run, next_step="`holdfast namespace list` shows the namespaces"
    )
    fields = namespace_fields(with_defaults(changed.namespace))
    print_change(options, fields, changed.explanation, text, dry_run=dry_run)


def _one_byte(_ctx: click.Context, _parameter: click.Parameter, value: str | None) -> bytes:
    separator = parse_bytes(value) if value is not None else b"/"
    if len(separator) != 1:
        raise click.BadParameter(f"{value!r} is not one byte")
    return separator


SHARD_START_S = 0.03
"""The extra default timeout per new shard, because the node waits for them all."""

BUDGET = click.option(
    "--budget",
    "budget_bytes",
    type=BYTES,
    help="Maximum size of the keys in one shard, such as 256MiB. If --max-bytes is set, it applies instead.",
)

LEASES = click.option(
    "--leases/--no-leases", default=None,
    help="Whether leaders serve linearizable reads under a read lease. Reads are then faster, but depend on"
    " the nodes' clocks, and a failover takes about 0.3 s. Off in a new namespace.",
)  # fmt: skip
COMPRESSION = click.option(
    "--no-compression/--compression", "uncompressed", default=None,
    help="Whether nodes compress values in memory. Their dictionaries can keep pieces of deleted values."
    " Compression is on in a new namespace.",
)  # fmt: skip
INDEX = click.option(
    "--index", "indexed_paths", metavar="PATH", multiple=True,
    help="Find and count devices by this field, such as reported/firmware, without a scan. Give every path,"
    " up to 8, or `none`. Labels are always indexed.",
)  # fmt: skip
EVICTION = click.option(
    "--eviction", metavar="POLICY",
    help="Eviction policy of a full shard. A new namespace uses expiring, which evicts only keys with a TTL."
    " These evict any key: adaptive, lru, lfu, slru, lru-k, fifo, random and clock.",
)  # fmt: skip


@click.argument("name")
@limit_options
@BUDGET
@EVICTION
@click.option(
    "--noevict", is_flag=True, help="When the budget is full, refuse writes instead of evicting keys."
)
@click.option(
    "--strict-ttl", is_flag=True,
    help="Never return a key that has expired according to the clock of the replica that answers.",
)  # fmt: skip
@LEASES
@COMPRESSION
@INDEX
@click.option(
    "--replicas",
    type=click.IntRange(1, 7),
    default=3,
    show_default=True,
    help="Number of replicas of each shard.",
)
@click.option(
    "--unit", "unit_parts", type=click.IntRange(0, 16), default=0,
    help="Keys whose first parts, up to this number, are the same form a unit, and always stay in the same"
    " shard. Default: each key is its own unit.",
)  # fmt: skip
@click.option(
    "--unit-separator", callback=_one_byte, help="The byte that separates the parts of a key. Default: /."
)
@click.option(
    "--hashed", is_flag=True,
    help="Distribute keys by the hash of their unit. Use this for sequential keys, such as serial numbers.",
)  # fmt: skip
@click.option(
    "--shards", type=CountOrAuto(4096),
    help="Initial number of shards. Needs --hashed or --cut. With --hashed, auto creates one shard per node.",
)  # fmt: skip
@click.option(
    "--cut", "cuts", multiple=True, metavar="KEY", help="Start a new shard at this key. May be repeated."
)
@dry_run_option
@cluster_options
def create(options: Options, dry_run: bool, **settings: Any) -> None:
    """Creates a namespace.

    NAME consists of 1 to 64 characters from a-z 0-9 . _ - and must start and end with a letter or digit.

    With --hashed, keys are ordered only within a unit, so a scan, delete or watch that spans more than one
    unit goes to every shard.
    """
    request = _creation_request(**settings)
    request.dry_run = dry_run
    text = f"namespace {request.namespace.name} is created"
    timeout_s = options.timeout_s + (0 if "timeout_s" in options.given else request.shards * SHARD_START_S)
    _change(
        options, lambda admin: admin.create_namespace(request, timeout_s=timeout_s), text, dry_run=dry_run
    )


def parse_creation(arguments: list[str]) -> CreateNamespaceRequest:
    """Parses the arguments of `holdfast namespace create`, or raises click.UsageError."""
    command = subcommand(click.Group(), "create", _CREATE)(create)
    settings = [each for each in command.params if each.expose_value and each.name != "dry_run"]
    parser = click.Command("create", params=settings, add_help_option=False)
    return _creation_request(**parser.make_context("create", arguments).params)


def _creation_request(
    name: str, budget_bytes: int | None, eviction: str | None, noevict: bool,
    strict_ttl: bool, replicas: int, unit_parts: int, unit_separator: bytes, hashed: bool,
    shards: int | Literal["auto"] | None, uncompressed: bool | None,
    cuts: tuple[str, ...], leases: bool | None, indexed_paths: tuple[str, ...], **limits: int | None,
) -> CreateNamespaceRequest:  # fmt: skip
    if not NAMESPACE.match(name):
        raise click.UsageError(f"{name!r} is not a valid name: use 1 to 64 characters of a-z 0-9 . _ -")
    at = tuple(sorted(map(parse_bytes, cuts)))
    if hashed and at:
        raise click.UsageError("--cut does not work with --hashed, which splits by hash: use --shards")
    if not hashed and shards == "auto":
        raise click.UsageError("--shards auto needs --hashed")
    count = 0 if shards == "auto" else shards or len(at) + 1
    if not hashed and count != len(at) + 1:
        raise click.UsageError(f"--shards {shards} needs {count - 1} --cut options, or --hashed")
    with sendable():
        wanted = pb.Namespace(
            name=name, budget_bytes=budget_bytes or 0, strict_ttl=strict_ttl, replicas=replicas,
            unit_parts=unit_parts, unit_separator=unit_separator, hashed=hashed, leases=bool(leases),
            uncompressed=bool(uncompressed),
        )  # fmt: skip
        set_limits(wanted, limits)
        _set_indexed_paths(wanted, indexed_paths)
        _set_eviction(wanted, "default" if eviction is None and not noevict else eviction, noevict or None)
    return pb.CreateNamespaceRequest(namespace=wanted, shards=count, shard_per_node=not count, cuts=at)


@click.argument("name")
@limit_options
@BUDGET
@EVICTION
@click.option(
    "--noevict/--evict", default=None,
    help="Whether a full shard refuses writes, or first evicts keys that have a TTL.",
)  # fmt: skip
@click.option(
    "--strict-ttl/--no-strict-ttl", default=None, help="Whether an expired key must never be returned."
)
@LEASES
@COMPRESSION
@INDEX
@click.option(
    "--replicas",
    type=click.IntRange(1, 7),
    help="Number of replicas of each shard. The planner adds or removes replicas to match.",
)
@dry_run_option
@cluster_options
def set_policy(
    options: Options, name: str, budget_bytes: int | None, eviction: str | None, noevict: bool | None,
    strict_ttl: bool | None, leases: bool | None, uncompressed: bool | None, replicas: int | None,
    indexed_paths: tuple[str, ...], dry_run: bool, **limits: int | None,
) -> None:  # fmt: skip
    """Changes the policy of a namespace.

    Settings that you do not specify stay as they are. --unit and --hashed are fixed when the namespace is
    created.
    """
    settings = (budget_bytes, eviction, noevict, strict_ttl, leases, uncompressed, replicas)
    if {*settings, *limits.values()} == {None} and not indexed_paths:
        raise click.UsageError("nothing to change: give an option, such as --max-bytes or --replicas")
    with sendable():
        request = pb.SetNamespaceRequest(
            name=name, budget_bytes=budget_bytes, strict_ttl=strict_ttl, leases=leases, replicas=replicas,
            uncompressed=uncompressed, dry_run=dry_run,
        )  # fmt: skip
        request.drop_limits.extend(set_limits(request, limits))
        _set_eviction(request, eviction, noevict)
        _set_indexed_paths(request, indexed_paths)
    text = f"namespace {name} is changed"
    _change(options, lambda admin: admin.set_namespace(request), text, dry_run=dry_run)


@click.argument("name")
@click.option(
    "--confirm",
    metavar="NAME",
    help="The namespace's name again, as confirmation. On a terminal, you are asked for it if you leave this"
    " out.",
)
@dry_run_option
@cluster_options
def delete(options: Options, name: str, confirm: str | None, dry_run: bool) -> None:
    """Deletes a namespace and all its keys.

    This cannot be undone. The cluster refuses while the namespace has a consumer or an unfinished job.
    Finished jobs are deleted along with the namespace.
    """
    if not dry_run:
        options.announce_cluster()
    if confirm is not None or not dry_run:
        confirm_deletion(name, confirm)

    with sendable():
        request = pb.DeleteNamespaceRequest(name=name, confirm=name, dry_run=dry_run)
    text = f"namespace {name} is deleted"
    _change(options, lambda admin: admin.delete_namespace(request), text, dry_run=dry_run)
