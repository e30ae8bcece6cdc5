"""A Holdfast node: the cache state machine, its shards, the gRPC services and the process."""
