"""Loads each missing value once, and stores it as a cache entry. See docs/design/caching.md."""
