"""What the service Devices needs of a node. The rules of documents are in holdfast/_shared/documents."""
