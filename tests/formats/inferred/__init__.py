"""Spools whose versions have the scores that release 0.11.0 inferred."""
