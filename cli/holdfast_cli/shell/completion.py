"""Completes a line of the shell.

Commands, options and choices come from click. Keys, namespaces, nodes and shards come from the cluster.

Completion never blocks the prompt: requests to the cluster run in the background, with a short timeout.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import AsyncGenerator, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

import click
from click.shell_completion import _resolve_context, _resolve_incomplete
from holdfast._admin.clients import client_of, map_of
from holdfast.client import Client
from holdfast.errors import HoldfastError
from holdfast.types import Level
from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter
from prompt_toolkit.document import Document

from holdfast_cli.commands import Options
from holdfast_cli.output import bytes_text
from holdfast_cli.shell.interpreter import BUILT_IN, ELSEWHERE, Interpreter

KEYS_MAX: Final = 200
LIMIT_S: Final = 1.0  # for connecting and reading keys

# The names of the arguments and options that are completed with the cluster's keys, nodes and shards.
_KEYS: Final = frozenset(("key", "keys", "prefix", "start", "end", "at"))
_NODES: Final = frozenset(("node", "to_node", "from_node", "to_nodes"))
_SHARDS: Final = frozenset(("shard", "other"))


class LastWord(NamedTuple):
    """The word at the end of a line, with its offset in the line and its unquoted text."""

    start: int
    text: str


def split_line(line: str) -> tuple[list[str], LastWord]:
    """Splits a line into its complete words and the word being typed, whose quote may be open."""
    start, quote, is_escaped = 0, "", False
    for at, character in enumerate(line):
        if is_escaped:
            is_escaped = False
        elif character == "\\" and quote != "'":
            is_escaped = True
        elif quote:
            quote = "" if character == quote else quote
        elif character in "'\"":
            quote = character
        elif character.isspace():
            start = at + 1
    unfinished = line[start:-1] if is_escaped else line[start:]
    last = shlex.split(unfinished + quote)
    return shlex.split(line[:start]), LastWord(start, last[0] if last else "")


class ShellCompleter(Completer):
    """Completes the word before the cursor."""

    def __init__(self, interpreter: Interpreter) -> None:
        self._interpreter = interpreter

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterable[Completion]:
        """Returns nothing, because the prompt only calls `get_completions_async`."""
        del document, complete_event
        return ()

    async def get_completions_async(
        self, document: Document, complete_event: CompleteEvent
    ) -> AsyncGenerator[Completion]:
        """Yields the completions for the word before the cursor when the user presses Tab."""
        line = document.current_line_before_cursor
        words, last = split_line(line)
        if words[:1] == ["holdfast"]:
            del words[0]
        typed, start = last.text, last.start
        if typed.startswith("--") and "=" in typed:
            start = line.index("=", start) + 1
        if words[:1] == ["use"]:
            candidates = [
                (name, "") for name in self._namespaces(await self._client()) if name.startswith(typed)
            ]
        elif words[:1] == ["help"]:
            candidates = self._of_click(words[1:], typed)[0]
        else:
            candidates, param, context = self._of_click(words, typed)
            if isinstance(param, click.Parameter):
                typed = typed.partition("=")[2] if start > last.start else typed
                if isinstance(param.type, click.Path | click.File):
                    for path in PathCompleter(expanduser=True).get_completions(
                        Document(typed), complete_event
                    ):
                        yield path
                    return
                candidates += await self._of_cluster(context, param, typed)
        end = " " if len(candidates) == 1 else ""
        for text, explanation in candidates:
            yield Completion(
                shlex.quote(text) + end,
                start - len(line),
                display=text,
                display_meta=explanation.partition(". ")[0],
            )

    # ---- from the command line ----

    def _of_click(
        self, words: list[str], typed: str
    ) -> tuple[list[tuple[str, str]], click.Command | click.Parameter, click.Context]:
        """Asks click to complete commands, options and choices.

        Returns the candidates, the command or parameter that the word belongs to, and the context of the
        command so far.
        """
        settings = {"obj": Options(), "default_map": self._interpreter.defaults(words)}
        context = _resolve_context(self._interpreter.root, settings, "holdfast", words)
        target, rest = _resolve_incomplete(context, words.copy(), typed)
        items = [(item.value, item.help or "") for item in target.shell_complete(context, rest)]
        if context.parent is None:
            items = [(name, text) for name, text in items if name not in ELSEWHERE]
            items += [(name, text) for name, text in BUILT_IN.items() if name.startswith(typed)]
        return items, target, context

    # ---- from the cluster ----

    async def _client(self) -> Client | None:
        try:
            async with asyncio.timeout(LIMIT_S):
                return await self._interpreter.connection.client(LIMIT_S)
        except HoldfastError, TimeoutError:
            return None

    async def _of_cluster(
        self, context: click.Context, param: click.Parameter, typed: str
    ) -> list[tuple[str, str]]:
        name = param.name or ""
        is_of_namespace = context.parent is not None and context.parent.info_name == "namespace"
        is_namespace = name == "namespace" or (name == "name" and is_of_namespace)
        if not (is_namespace or name in _KEYS | _NODES | _SHARDS):
            return []
        client = await self._client()
        if client is None:
            return []
        if name in _KEYS:
            return [(key, "") for key in await self._keys(client, context, typed)]
        shards = map_of(client).shards
        if is_namespace:
            items = [(known, "") for known in self._namespaces(client)]
        elif name in _SHARDS:
            items = [
                (str(shard.group), f"{shard.namespace}, on node {shard.replicas[0].node}") for shard in shards
            ]
        else:
            nodes = {replica.node: replica.address for shard in shards for replica in shard.replicas}
            items = [(str(node), address) for node, address in sorted(nodes.items())]
        before, comma, typed = typed.rpartition(",")  # --to 1,2
        chosen = before.split(",")
        return [
            (before + comma + text, explanation)
            for text, explanation in items
            if text.startswith(typed) and text not in chosen
        ]

    @staticmethod
    def _namespaces(client: Client | None) -> list[str]:
        shards = map_of(client).shards if client is not None else ()
        return sorted({shard.namespace for shard in shards if shard.namespace})

    async def _keys(self, client: Client, context: click.Context, typed: str) -> list[str]:
        """Returns the existing keys that start with the typed text."""
        namespace = context.params.get("namespace") or self._interpreter.namespace
        reader = client_of(client, namespace, level=Level.ANY, timeout_s=LIMIT_S)
        keys: list[str] = []
        with suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(LIMIT_S):
                async for item in reader.scan(prefix=typed, limit=KEYS_MAX, keys_only=True):
                    keys.append(bytes_text(item.key))  # noqa: PERF401 - a timeout keeps these
        return keys
