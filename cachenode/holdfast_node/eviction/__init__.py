"""Eviction policies: which keys of a full shard go first. They run on the leader, outside the state."""
