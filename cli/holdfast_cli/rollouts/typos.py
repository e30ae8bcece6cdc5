"""Warns of likely typos in a new rollout: an unknown field, a wrong type, or a doubtful condition."""

from __future__ import annotations

import asyncio
import difflib
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Any

from holdfast._shared.documents import patches
from holdfast.errors import HoldfastError

from holdfast_cli.commands import note
from holdfast_cli.devices import showing, syntax_hints
from holdfast_cli.output import count_text

if TYPE_CHECKING:
    from holdfast.devices import Device, Devices

SAMPLE_DEVICES = 100
SEARCH_S = 5.0


async def warn(
    devices: Devices, patch: patches.Json, selection: dict[str, Any], names: list[str] | None
) -> None:
    """Prints warnings about likely typos, based on a sample of the selected devices.

    `selection` holds keyword arguments for `Devices.list`, and `names` lists the devices that were named
    explicitly.
    """
    with suppress(HoldfastError, TimeoutError):  # starting the rollout will report cluster errors
        async with asyncio.timeout(SEARCH_S):
            for warning in warnings(patch, await _sample(devices, selection, names))[
                : syntax_hints.WARNINGS_MAX
            ]:
                note(f"warning: {warning}")
            if selection["where"] and not names:
                for doubt in (await devices.count(**selection)).doubts:
                    note(str(doubt))


async def _sample(devices: Devices, selection: dict[str, Any], names: list[str] | None) -> list[Device]:
    if names:
        return list(filter(None, await asyncio.gather(*map(devices.get, names[:SAMPLE_DEVICES]))))
    sample = []
    listing: Any = devices.list(**selection, on_doubt=lambda _: None)
    async with aclosing(listing):
        async for device in listing:
            sample.append(device)
            if len(sample) == SAMPLE_DEVICES:
                break
    return sample


def warnings(patch: patches.Json, sample: list[Device]) -> list[str]:
    """Returns a warning for each field that the sampled devices lack, or have with another type."""
    sections = [dict(section) for device in sample for section in (device.desired, device.reported)]
    known = {syntax_hints.quoted(path) for section in sections for path in patches.fields(section)}
    if not known:
        return []
    messages = []
    for path, value in patches.fields(patch).items():
        name = syntax_hints.quoted(path)
        found = (patches.at(section, path) for section in sections)
        values = [each for each in found if each is not None]
        kinds = [syntax_hints.KINDS[type(each)] for each in values]
        if not values:
            guess = "".join(f". Did you mean {each}?" for each in difflib.get_close_matches(name, known, 1))
            messages.append(f"{name} was not found in a sample of {count_text(len(sample), 'device')}{guess}")
        elif value is not None and syntax_hints.KINDS[type(value)] not in kinds:
            kind = syntax_hints.KINDS[type(value)]
            others = f"the devices have {kinds[0]}, such as {showing.cell(values[0])}"
            messages.append(f"{name} gets {kind}, but {others}")
    return messages
