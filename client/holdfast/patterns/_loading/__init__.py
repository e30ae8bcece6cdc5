"""Loads each missing value once, and stores it as a cache entry. See docs/internals/caching.md."""
