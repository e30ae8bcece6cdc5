"""What a shard keeps: records in pages, deadlines, the history of changes, and which keys are evicted."""
