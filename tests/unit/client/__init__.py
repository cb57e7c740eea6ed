"""Unit tests of the client, against fake replicas in process or over gRPC."""
