"""What a shard keeps and does as a part of a mirror."""
