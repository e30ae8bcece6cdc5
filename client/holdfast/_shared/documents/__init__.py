"""What the service Devices does, over any store of keys. Nodes and the SDK's fake run this same code."""
