"""The files that describe a cluster: ``cluster.json``, the hosts file, and each replica's configuration."""
