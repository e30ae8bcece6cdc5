"""The read and write paths of `Cached` and `@cached`. See docs/internals/caching.md."""
