"""Delimited text (CSV and its relatives) as rows of strings, in plain Python.

`dialect` reads a file whose dialect is known, `detection` finds the dialect, and `headers` finds the header among the
first rows, also of a spreadsheet.
"""
