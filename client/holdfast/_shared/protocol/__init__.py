"""Checks the arguments of operations and encodes them as protobuf."""
