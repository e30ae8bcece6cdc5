"""The service Devices. What its methods do with a document is in holdfast/_shared/documents."""
