"""`Cached` and `@cached`: what callers read and write. See docs/design/caching.md."""
