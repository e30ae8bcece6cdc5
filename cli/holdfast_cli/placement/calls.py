"""`ask_placement`: how a command connects to the placement service and runs its requests."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

from holdfast_cli.commands import Options, note, run
from holdfast_cli.placement import client

if TYPE_CHECKING:
    from holdfast_cli.placement.client import PlacementClient

Answer = TypeVar("Answer")


def ask_placement(
    options: Options, ask: Callable[[PlacementClient], Coroutine[Any, Any, Answer]], *, writes: bool = False,
    next_step: str = "", continues: str = "",
) -> Answer:  # fmt: skip
    """Connects, runs `ask` with the client and returns its answer. The other arguments are those of `run`."""
    if writes:
        options.note_cluster()

    async def work() -> Answer:
        async with client.PlacementClient(
            options.endpoints, options.timeout_s, **options.credentials
        ) as placement:
            answer = await ask(placement)
            if placement.insecure_nodes and not options.is_json:
                nodes = ", ".join(map(str, placement.insecure_nodes))
                note(f"warning: INSECURE. These nodes accept plaintext from other machines: {nodes}")
            for warning in () if options.is_json else placement.warnings:
                note(f"warning: {warning}")
            return answer

    return run(work(), writes=writes, next_step=next_step, continues=continues)
