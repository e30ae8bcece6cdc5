"""The groups of devices. See docs/internals/groups.md."""
