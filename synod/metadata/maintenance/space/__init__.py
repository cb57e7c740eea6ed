"""Freeing space: deletion of objects with what they own, garbage collection of files, and usage reports."""
