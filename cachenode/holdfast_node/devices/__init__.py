"""The service holdfast.v1.Devices. The rules of documents are in holdfast/_shared/documents."""
