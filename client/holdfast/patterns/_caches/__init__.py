"""The read and write paths of `Cached` and `@cached`. See docs/design/caching.md."""
