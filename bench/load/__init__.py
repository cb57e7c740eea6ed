"""Load generation: processes that issue a workload's operations and record latencies and histories."""
