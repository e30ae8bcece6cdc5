"""What a wrong command line was probably meant to be: verbs of other tools, misspelt ones, values like -5."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Sequence
from difflib import get_close_matches

import click

# What people type who know Redis, etcd, kubectl or SQL -> our command.
_COMMANDS = {
    "put": "set add insert write store save update upsert create setnx setex psetex mset edit",
    "get": "read fetch cat mget show select exists value",
    "scan": "keys ls list dir find range search query all export dump backup",
    "del": "rm delete remove unlink erase drop destroy flushdb flushall truncate",
    "incr": "incrby increment decr decrby inc counter",
    "touch": "expire ttl pexpire persist renew lease",
    "txn": "multi exec eval transaction batch begin commit",
    "cas": "swap replace compare-and-set getset",
    "watch": "subscribe follow tail monitor psubscribe listen events",
    "load": "import restore mirror copy",
    "cluster status": "status info stat stats state describe endpoint top ps",
    "cluster health": "health ping check healthcheck healthz doctor",
    "node list": "nodes member members peers",
    "shard list": "shards ranges slots partitions regions",
    "namespace list": "namespaces ns databases db dbs tables buckets use",
    "op list": "ops plans jobs tasks history",
    "node drain": "drain decommission evacuate",
    "node cordon": "cordon",
    "node uncordon": "uncordon",
    "shard split": "split",
    "shard merge": "merge",
    "shard move": "move mv rebalance",
    "op cancel": "cancel abort",
    "plan pause": "pause stop",
    "plan resume": "resume",
    "dev": "start up run local demo",
    "serve": "server daemon node-start",
    "bench": "benchmark perf",
    "--help": "help man usage",
    "--version": "version",
}
# The same below a noun, where the first one exists.
_VERBS = {
    "list": ("ls", "all", "ps", "get", "status", "show"),
    "show": ("get", "describe", "info", "status", "inspect", "cat", "view"),
    "status": ("list", "ls", "show", "info", "describe", "get", "ps", "nodes", "members"),
    "health": ("ping", "healthy", "ok"),
    "create": ("add", "new", "make", "put", "init"),
    "add": ("create", "new", "join", "register", "set"),
    "set": ("update", "edit", "change", "alter", "config", "configure", "label", "put"),
    "delete": ("rm", "remove", "del", "drop", "destroy"),
    "remove": ("rm", "delete", "del", "drop", "decommission", "forget", "leave"),
    "cancel": ("stop", "abort", "kill", "delete", "rm"),
    "abort": ("cancel", "stop", "kill"),
    "undo": ("rollback", "revert", "restore"),
    "start": ("create", "new", "add", "apply", "run"),
    "pause": ("stop", "disable", "off"),
    "resume": ("start", "enable", "on", "continue"),
    "use": ("switch", "select", "set", "use-context"),
    "locate": ("find", "where", "key"),
    "top": ("hot", "busy", "load"),
}


def commands_like(typed: str, known: Iterable[str], *, below_noun: bool) -> list[str]:
    """The commands that `typed` may mean, the best first. known: those that exist."""
    names, word = list(known), typed.lower()
    if below_noun:
        same = [name for name, others in _VERBS.items() if name in names and word in others]
    else:
        same = [name for name, others in _COMMANDS.items() if word in others.split()]
    return same[:1] or get_close_matches(word, names, n=2)


def with_separator(command: click.Command, ctx: click.Context, words: Sequence[str], rest: int) -> str:
    """The command line in which words such as -5 are values, because they come after `--`.

    Empty: no such command line would work.

    Args:
        command: the command that refused an option.
        ctx: its context.
        words: the whole command line after `holdfast`.
        rest: how many of the last words belong to the command.
    """
    arguments = [parameter for parameter in command.params if isinstance(parameter, click.Argument)]
    if not any(argument.type in (click.STRING, click.INT) for argument in arguments):
        return ""
    before, own = words[: len(words) - rest], [_Word(word) for word in words[len(words) - rest :]]
    options = [parameter for parameter in command.get_params(ctx) if isinstance(parameter, click.Option)]
    reader = click.Command(command.name, params=[*options, click.Argument(["values"], nargs=-1)])
    values: dict[str, _Word] = {}  # placeholder -> a word that looks like an option
    while True:
        try:
            found, _, _ = reader.make_parser(ctx).parse_args(list(own))
            break
        except click.NoSuchOption as problem:
            place = next((i for i, word in enumerate(own) if word.startswith(problem.option_name)), None)
            if place is None:
                return ""
            placeholder = _Word(f"value {len(values)}")
            values[placeholder], own[place] = own[place], placeholder
        except click.UsageError:
            return ""
    positions = {id(word) for word in found["values"]}
    kept = [word for word in own if id(word) not in positions and word != "--"]
    line = ["holdfast", *before, *kept, "--", *(values.get(word, word) for word in found["values"])]
    return " ".join(map(_quoted, line))


def _quoted(word: str) -> str:
    """The word as a shell reads it. Bytes that a terminal does not show are written as codes."""
    if word.isprintable():
        return shlex.quote(word)
    shown = (
        chr(byte) if 32 <= byte < 127 and byte not in b"'\\" else f"\\x{byte:02x}"
        for byte in os.fsencode(word)
    )
    return f"$'{''.join(shown)}'"


class _Word(str):
    """A word of the command line that is equal to others but not the same."""

    __slots__ = ()
