"""The service holdfast.v1.Changes: the queues of consumers. See docs/design/change-queues.md."""
