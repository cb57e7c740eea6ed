"""The benchmark harness: workloads, load generators, measurements, an analytic performance model and reports.

It may import the three other packages, and none imports it. Its additional dependencies are in the `bench` extra.
"""

import replica  # noqa: F401 - its import hooks must be in place before any module of this package loads
