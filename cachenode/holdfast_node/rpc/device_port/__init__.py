"""The device port: a process beside the node for the gRPC work of a fleet. See docs/design/devices.md."""
