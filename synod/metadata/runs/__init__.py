"""The rules about runs: their `lifecycle`, their `attempts`, and the `scores` of the versions that they save."""
