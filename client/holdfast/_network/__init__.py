"""gRPC channels and what proves who is at their ends: TLS and API tokens. Nodes use them too."""
