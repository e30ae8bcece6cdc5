"""A connection to the Cache.Stream of one node, for the SDK and for nodes that forward."""
