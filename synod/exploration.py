"""Profiles and diffs of data set versions."""

from synod.datasets.exploration import diff, profile, record

__all__ = ["diff", "profile", "record"]
