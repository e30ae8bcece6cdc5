"""Predicts from a sample how much memory a repack would save, and trains a dictionary for it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from holdfast_node.cache.keyspace.dictionary import VALUE_BYTES, Dictionary, train
from holdfast_node.cache.keyspace.page import Page, page_of
from holdfast_node.cache.keyspace.pages import REPACKED_FILL, Pages, cells_for, fill_of
from holdfast_node.cache.keyspace.record import HEADER_BYTES
from holdfast_node.cache.sizes import page_memory_bytes
from holdfast_node.limits import MIB
from holdfast_node.run_in_slices import collect_in_slices

SAMPLE_PAGES: Final = 320
TRIAL_STEP: Final = 5
"""Every fifth page is kept out of the training. Neighbours resemble each other, and would flatter it."""
TRAINING_BYTES: Final = MIB


class Trial:
    """A sample of a shard's pages, which later writes do not affect."""

    def __init__(self, pages: Pages) -> None:
        sample = pages.sample(SAMPLE_PAGES)
        self._tried = sample[::TRIAL_STEP]
        held_out = set(self._tried)
        # Where the trial takes every page, there are no other values for the dictionary to fit.
        self._trained_on = [page for page in sample if page not in held_out] or sample

    async def train(self) -> Dictionary | None:
        """Trains a dictionary, or returns None if too few values can be compressed."""
        pages = dict.fromkeys(self._trained_on)
        page_bytes = TRAINING_BYTES // max(1, len(pages))
        values = await collect_in_slices(value for page in pages for value in _values(page, page_bytes))
        return await asyncio.to_thread(train, values) if values else None

    async def share_after_repack(self, dictionary: Dictionary | None) -> float:
        """Returns the memory after a repack with this dictionary, as a share of the present memory."""
        # A page is sampled in proportion to its counted size, so each is weighted by the inverse.
        before = sum(page_memory_bytes(page) / page.counted_bytes for page in self._tried)
        after = (_repacked_bytes(page, dictionary) / page.counted_bytes for page in self._tried)
        return sum(await collect_in_slices(after)) / before if before else 1.0


def _values(page: Page, size_bytes: int) -> Iterator[bytes]:
    """Yields values of the page that can be compressed, until they have this size."""
    for cell in page.cells():
        if size_bytes <= 0:
            return
        if len(value := page.record_of(cell)[HEADER_BYTES : HEADER_BYTES + VALUE_BYTES.stop]) in VALUE_BYTES:
            size_bytes -= len(value)
            yield value


def _repacked_bytes(page: Page, dictionary: Dictionary | None) -> float:
    """Returns the memory of the page's keys after a repack, when they share pages with neighbours."""
    if page.dictionary is not dictionary:
        page = page_of(cells_for(page, dictionary), dictionary)
    keys_in_a_page = max(1, int(page.key_count * REPACKED_FILL / fill_of(page)))
    return page_memory_bytes(page, page.key_count / keys_in_a_page)
