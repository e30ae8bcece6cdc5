"""The ports of a node for gRPC and HTTP, and its certificates. Knows nothing of what is served."""
