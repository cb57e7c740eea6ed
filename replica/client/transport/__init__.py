"""Client transport: endpoint discovery, reconnection, TLS and gRPC streams to replicas."""
