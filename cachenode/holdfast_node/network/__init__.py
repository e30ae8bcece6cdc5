"""The gRPC and HTTP listeners of a node, and its TLS certificates."""
