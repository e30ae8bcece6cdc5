"""The node's side of following a table. See docs/internals/following.md."""
