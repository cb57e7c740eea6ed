"""Archived metadata stores of every layout version, each written by the first commit that used it.

``python -m tests.formats.metadata`` archives one with the current code. Existing archives are never changed.
"""
