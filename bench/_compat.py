"""Module paths of earlier releases; see `replica.aliases`."""

MOVED = {
    "bench.suites.declared": "bench.suites.config",
    "bench.workloads.declared": "bench.workloads.config",
}
