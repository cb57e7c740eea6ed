"""Faults of the product that are known and not fixed. Rules avoid them, unless a search asks for one by name."""

KNOWN_FAULTS = {
    "shadowed-file": "a run's file from MLflow's client hides a later native one of that name, except natively",
    "reused-key": "a run with the key of a deleted one gets its directory, and overwrites a version that was spared",
}
