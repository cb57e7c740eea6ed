"""The write path: chunking, digests, verified copies to storage, and the manifest of a new version."""
