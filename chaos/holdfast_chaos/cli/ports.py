"""The option --ports, which every subcommand that starts processes has."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import click

from holdfast_chaos.cluster import layout

LOWEST: Final = 1024
HIGHEST: Final = 65_535 - layout.PEERS_ABOVE
"""The highest gRPC port that a node accepts."""


def _parse(_context: click.Context, _option: click.Parameter, text: str | None) -> range | None:
    if text is None:
        return None
    match = re.fullmatch("([0-9]{1,5})-([0-9]{1,5})", text)
    if not match or not LOWEST <= int(match[1]) <= int(match[2]) <= HIGHEST:
        raise click.BadParameter(
            f"{text!r} is not a range of ports from {LOWEST} to {HIGHEST}: write it like 20000-20099"
        )
    return range(int(match[1]), int(match[2]) + 1)


PORTS_OPTION: Final = click.option(
    "--ports",
    metavar="FIRST-LAST",
    callback=_parse,
    help=f"Listen only on these ports of the machine: {layout.PORTS_OF_A_NODE} for each node, and 1 for each"
    " worker or broker. Stay below 32768, where outgoing connections cannot take them. [default: free ones"
    f" of {layout.FIRST_PORT}-{layout.FIRST_PORT + layout.PORTS - 1}, and {layout.PEERS_ABOVE} above those]",
)


@contextmanager
def listening_within(ports: range | None, *, nodes: int, others: int = 0) -> Iterator[None]:
    """Keeps one run within the range. Raises BadParameter if the range lacks free ports for it.

    `others` is the number of workers and brokers.
    """
    if ports is None:
        yield
        return
    try:
        with layout.ports_within(ports, layout.PORTS_OF_A_NODE * nodes + others):
            yield
    except layout.PortsError as error:
        raise click.BadParameter(str(error), param_hint="--ports") from None
