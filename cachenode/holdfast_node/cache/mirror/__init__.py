"""The state and the operations of a shard that takes part in a mirror."""
