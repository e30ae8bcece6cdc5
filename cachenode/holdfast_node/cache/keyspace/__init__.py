"""A shard's data: records in pages, their deadlines, the history of changes, and eviction."""
