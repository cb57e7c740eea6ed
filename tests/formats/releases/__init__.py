"""Samples of what each release stored, one directory per release. Existing archives are never changed.

``python -m tests.formats.releases VERSION`` writes them with the current code.
"""
