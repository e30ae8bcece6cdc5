"""The near cache: BOUNDED reads from the client's memory. See docs/internals/caching.md."""
