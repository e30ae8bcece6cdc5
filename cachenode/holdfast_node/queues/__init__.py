"""The service holdfast.v1.Changes: the queues of consumers. See docs/internals/queues.md."""
