"""The job that makes a namespace follow a table. See docs/internals/following.md."""
