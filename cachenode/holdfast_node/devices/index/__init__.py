"""The index of a shard's devices, and the searches that use it. See docs/internals/searches.md."""
