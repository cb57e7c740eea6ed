"""Snapshots and backups: file formats, the snapshot store, and transfer between replicas."""
