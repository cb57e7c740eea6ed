"""Shared test helpers: clusters, doubles and external programs. May import any package; contains no tests."""
