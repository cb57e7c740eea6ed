"""Archived data directories of every format version, each written by the first commit that used it.

``python -m tests.formats`` archives one with the current code. Existing archives are never changed.
"""
