"""Versioned assets (data sets, annotations, splits, packages, models), their aliases and their files."""
