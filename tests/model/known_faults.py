"""Faults of the product that are known and not fixed. Rules avoid them, unless a search asks for one by name."""

KNOWN_FAULTS = {
    "deleted-run": "a training that starts in a soft-deleted run or experiment stays hidden, and gc collects it",
    "late-spool": "the files of a spool that arrives after its successor count as the last checkpoints",
    "alias-number": "`synod md alias net@production 4` reads 4 as an id",
    "finished-live-run": "MLflow's FINISHED ends a run that a live process holds",
    "shadowed-file": "a run's file from MLflow's client hides a later native one of that name, except natively",
    "reused-key": "a run with the key of a deleted one gets its directory, and overwrites a version that was spared",
}
