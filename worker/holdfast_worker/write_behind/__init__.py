"""The job that stores the changes of a prefix in a table. See docs/design/write-behind.md."""
