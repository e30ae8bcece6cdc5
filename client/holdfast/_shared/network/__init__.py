"""gRPC channels, TLS credentials and API tokens, for clients and nodes."""
