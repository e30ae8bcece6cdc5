"""Get-or-load for any client: Cache.Load and Cache.Fill. See docs/internals/caching.md."""
