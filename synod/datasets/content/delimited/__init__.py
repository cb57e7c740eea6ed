"""Pure-Python parsing of delimited text (CSV, TSV and similar) into rows of strings.

`dialect` reads a file whose dialect is known, `detection` finds the dialect, and `headers` finds the header among the
first rows, also of a spreadsheet.
"""
