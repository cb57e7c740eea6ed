"""Parsing and escaping of text, for all packages: addresses, names of versions, terminal output and CSV cells."""
