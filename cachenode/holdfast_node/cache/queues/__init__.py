"""The queues of a shard's consumers: what they keep, and the operations on them."""
