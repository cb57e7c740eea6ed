"""The write path: the files, settings and manifest of a new version."""
