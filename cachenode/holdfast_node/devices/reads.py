"""Searches the documents in a page of a scan, at the shard that has them."""

from __future__ import annotations

from holdfast._shared.documents.search import Search

from holdfast_node.cache.results import Page


def searched_page(query: bytes, page: Page, now_ms: int, key_offset: int) -> Page:
    """Returns the page with only the matching devices, and their tally. This is a shard's `FilterPage`."""
    search, items = Search(query), page.items
    outcome = search.run(items, now_ms, search.limit, key_offset)
    return Page(
        tuple([items[at] for at in outcome.matches]),
        items[outcome.examined].key if outcome.examined < len(items) else page.next,
        outcome.tally.SerializeToString(),
        len(query) + outcome.work,
        is_count=not search.limit,
    )
