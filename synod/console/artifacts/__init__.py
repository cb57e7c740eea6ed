"""Artifact files over HTTP: confined access to the artifact root, and the file tree of a run or a model."""
