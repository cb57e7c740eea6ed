"""Monitoring of the console itself: Prometheus metrics, the access log and ``/ready``."""
