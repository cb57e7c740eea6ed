"""The parts of `Cluster`: its directory, processes, network and membership changes, and clean-up after a crash."""
