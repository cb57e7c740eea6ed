"""Observability of a replica: logging, Prometheus metrics, health checks and latency tracing."""
