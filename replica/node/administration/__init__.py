"""The `Admin` gRPC service for operators: status, snapshots, membership changes, draining and fault injection."""
