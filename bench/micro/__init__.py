"""Standalone microbenchmarks: each runs as ``python -m bench.micro.NAME``.

The ``micro_…`` programs measure one component in isolation. The others measure a cluster from a single client, without
the suite runner. All are sensitive to background load, so ratios within one run are more reliable than absolute
numbers.
"""
