"""Fault injection tests on real replica processes: kills, pauses, partitions, full disks and power cuts."""
