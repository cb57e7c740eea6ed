"""Standalone microbenchmarks: ``python -m bench.NAME`` runs ``NAME.py`` in this directory.

The ``micro_…`` programs measure one component in isolation. The others measure a cluster from a single client, without
the suite runner. All are sensitive to background load, so ratios within one run are more reliable than absolute
numbers.
"""
