"""What a shard does as a part of a mirror."""
