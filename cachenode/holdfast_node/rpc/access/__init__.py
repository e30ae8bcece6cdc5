"""Authentication and authorization of gRPC and HTTP calls."""
