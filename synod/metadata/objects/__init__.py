"""Types, artifacts, executions and contexts, with their edges, tags, parameters and history."""
