"""Background maintenance of a replica: readiness, gauges, disk space, scrubbing and consistency checks."""
