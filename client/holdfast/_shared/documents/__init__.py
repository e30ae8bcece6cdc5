"""Implements the Devices service on any key-value store, for both nodes and the SDK's fake."""
