"""The processes of a live run: its owner, workers and ranks, its heartbeat, and how a process's end ends the run."""
