"""How a command asks the placement service: `request` sends one request, `ask_placement` runs several."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

from holdfast_cli.commands import Options, note, run
from holdfast_cli.output import print_json
from holdfast_cli.placement import client

if TYPE_CHECKING:
    from holdfast_cli.placement.client import PlacementClient

Answer = TypeVar("Answer")


def request(options: Options, method: str, *, next_step: str = "", **fields: Any) -> Any:
    """Calls a method with the fields of its request, and returns the answer. next_step: see `run`."""
    writes = not (method.startswith(client.QUERIES) or fields.get("dry_run"))
    return ask_placement(
        options, lambda placement: placement.ask(method, **fields), writes=writes, next_step=next_step
    )


def print_change(
    options: Options, fields: dict[str, Any], explanation: str, text: str, *, dry_run: bool
) -> None:
    """Prints the changed thing as JSON, or the server's sentence about the change; without one, `text`."""
    if options.is_json:
        print_json({**fields, "explanation": explanation, "dry_run": dry_run})
        return
    note(explanation or text)
    if dry_run:
        note("dry run: nothing was changed")


def ask_placement(
    options: Options,
    ask: Callable[[PlacementClient], Coroutine[Any, Any, Answer]],
    *,
    writes: bool = False,
    next_step: str = "",
    continues: str = "",
) -> Answer:
    """Connects, runs `ask` with the client and returns its answer. The other arguments are those of `run`."""
    if writes:
        options.note_cluster()

    async def work() -> Answer:
        async with client.PlacementClient(
            options.endpoints, options.timeout_s, **options.credentials
        ) as placement:
            answer = await ask(placement)
            for warning in () if options.is_json else placement.warnings:
                note(f"warning: {warning}")
            return answer

    return run(work(), writes=writes, next_step=next_step, continues=continues)
