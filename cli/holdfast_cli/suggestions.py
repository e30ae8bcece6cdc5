"""Suggests corrections for misspelt commands, other tools' commands, and values such as -5."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence

import click

# Maps each command to the words that users of Redis, etcd, kubectl or SQL might type instead.
_COMMANDS = {
    "put": "set add insert write store save update upsert create setnx setex psetex mset edit",
    "get": "read fetch cat mget show select exists value",
    "scan": "keys ls list dir find range search query all export dump",
    "del": "rm delete remove unlink erase drop destroy flushdb flushall truncate",
    "incr": "incrby increment decr decrby inc counter",
    "touch": "expire ttl pexpire persist renew lease",
    "txn": "multi exec eval transaction batch begin commit",
    "cas": "swap replace compare-and-set getset",
    "watch": "subscribe follow tail monitor psubscribe listen events",
    "load": "import copy",
    "cluster status": "status info stat stats state describe endpoint ps",
    "cluster health": "health ping check healthcheck healthz doctor",
    "node list": "nodes member members peers",
    "shard list": "shards ranges slots partitions regions",
    "namespace list": "namespaces ns databases db dbs tables buckets",
    "plan list": "ops plans operations",
    "job list": "jobs tasks",
    "node drain": "decommission evacuate",
    "shard move": "mv",
    "plan explain": "rebalance balance",
    "backup create": "snapshot bgsave",
    "dev": "start up run local demo",
    "serve": "server daemon node-start",
    "bench": "benchmark perf",
    "--help": "help man usage",
    "--version": "version",
}
# Synonyms for subcommands, which apply if the group has that subcommand.
_SUBCOMMANDS = {
    "list": ("ls", "all", "ps", "get", "status", "show"),
    "show": ("get", "describe", "info", "status", "inspect", "cat", "view"),
    "status": ("list", "ls", "show", "info", "describe", "get", "ps", "nodes", "members"),
    "health": ("ping", "healthy", "ok"),
    "create": ("add", "new", "make", "put", "init"),
    "add": ("create", "new", "join", "register", "set"),
    "set": ("update", "edit", "change", "alter", "config", "configure", "label", "put"),
    "delete": ("rm", "remove", "del", "drop", "destroy"),
    "drop": ("rm", "remove", "del", "delete", "destroy"),
    "drain": ("decommission", "evacuate", "leave"),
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
# Maps a group to the group that has its missing subcommands. For example, `mqtt list` is `job list`.
_NEIGHBOURS = {"mirror": "job", "mqtt": "job", "write-behind": "job", "plan": "shard", "op": "plan"}
# More candidates than this would be a list to search through rather than a suggestion.
LIKELY_MAX = 3


def hint(group: click.Group, ctx: click.Context, typed: str) -> str:
    """Suggests a command to replace an unknown one, or says where to find the list of commands."""
    root, word = ctx.find_root(), typed.lower()
    own = _visible(group, ctx)
    if word in own:
        return f"Did you mean `{ctx.command_path} {word}`?"
    if ctx is root:
        likely = [name for name, others in _COMMANDS.items() if word in others.split()]
        groups = [name for name, command in own.items() if word in _visible(command, ctx)]
        likely += [f"{name} {word}" for name in groups] if len(groups) <= LIKELY_MAX else []
        before, otherwise = "", f"`{root.command_path} --help` lists the commands."
    else:
        before, otherwise = f"{group.name} ", f"`{ctx.command_path}` has: {', '.join(own)}."
        likely = [before + name for name, others in _SUBCOMMANDS.items() if name in own and word in others]
        neighbour = _NEIGHBOURS.get(group.name or "", "")
        if not likely and word in _visible(_visible(root.command, root).get(neighbour), root):
            likely = [f"{neighbour} {word}"]
    is_subcommand = any(
        word in (name, *others) for name, others in _SUBCOMMANDS.items()
    )  # `stop` is not a typo of `top`
    if not likely and not is_subcommand:
        likely = [before + name for name in own if _is_misspelt(word, name)]
    shown = [f"`{root.command_path} {name}`" for name in dict.fromkeys(likely)][:LIKELY_MAX]
    return f"Did you mean {' or '.join(shown)}?" if shown else otherwise


def _visible(group: click.Command | None, ctx: click.Context) -> dict[str, click.Command]:
    """Returns the commands that a group's help page lists, or none if it is not a group."""
    if not isinstance(group, click.Group):
        return {}
    commands = {name: group.get_command(ctx, name) for name in group.list_commands(ctx)}
    return {name: command for name, command in commands.items() if command and not command.hidden}


def _is_misspelt(word: str, name: str) -> bool:
    """Returns whether `word` is a prefix of `name` or one typo away from it.

    A typo is an extra, missing, wrong or swapped letter.

    Words that are merely similar mean something else: `node restart` is not `node reset`.
    """
    pairs = enumerate(zip(word, name, strict=False))
    same = next((i for i, (one, other) in pairs if one != other), min(len(word), len(name)))
    typed, meant = word[same:], name[same:]
    is_swap = typed[:2] == meant[1::-1] and typed[2:] == meant[2:]
    return (not typed and same >= 3) or is_swap or typed[1:] in (meant, meant[1:]) or typed == meant[1:]


def with_separator(command: click.Command, ctx: click.Context, words: Sequence[str], rest: int) -> str:
    """Rewrites a command line with `--`, so that words such as -5 are read as values.

    Returns an empty string if no such command line would work.

    Args:
        command: The command that rejected an option.
        ctx: That command's context.
        words: The whole command line after `holdfast`.
        rest: How many of the last words belong to the command.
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
            parsed, _, _ = reader.make_parser(ctx).parse_args(list(own))
            break
        except click.NoSuchOption as error:
            index = next((i for i, word in enumerate(own) if word.startswith(error.option_name)), None)
            if index is None:
                return ""
            placeholder = _Word(f"value {len(values)}")
            values[placeholder], own[index] = own[index], placeholder
        except click.UsageError:
            return ""
    positions = {id(word) for word in parsed["values"]}
    kept = [word for word in own if id(word) not in positions and word != "--"]
    line = ["holdfast", *before, *kept, "--", *(values.get(word, word) for word in parsed["values"])]
    return " ".join(map(_quoted, line))


def _quoted(word: str) -> str:
    """Quotes a word for a shell, writing unprintable bytes as escape codes."""
    if word.isprintable():
        return shlex.quote(word)
    shown = (
        chr(byte) if 32 <= byte < 127 and byte not in b"'\\" else f"\\x{byte:02x}"
        for byte in os.fsencode(word)
    )
    return f"$'{''.join(shown)}'"


class _Word(str):
    """A string with its own identity, so that equal words of a command line can be told apart."""

    __slots__ = ()
