"""Profiles and diffs of data set versions."""

from replica.datasets.exploration import diff, profile, record

__all__ = ["diff", "profile", "record"]
