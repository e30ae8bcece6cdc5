"""How namespaces and shards share a node: rates (tenants/), bytes and keys (slices/), and memory."""
