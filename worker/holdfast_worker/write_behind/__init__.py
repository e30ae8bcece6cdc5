"""The job that stores the changes of a prefix in a table. See docs/internals/write-behind.md."""
