"""Module paths and names of earlier releases (see `replica.aliases`)."""

MOVED = {
    "replica.kv.changes": "replica.kv.change_log",
    "replica.kv.events": "replica.kv.watch_events",
    "replica.kv.objects.abilities": "replica.kv.objects.supported_operations",
    "replica.kv.objects.cutting": "replica.kv.objects.batch_split",
    "replica.kv.puts": "replica.kv.plain_puts",
    "replica.kv.records": "replica.kv.history_records",
    "replica.kv.restoring": "replica.kv.restore",
    "replica.kv.runs": "replica.kv.batches",
}

RENAMED = {
    "replica.kv.objects.abilities": {"Abilities": "SupportedOperations"},
    "replica.kv.objects.cutting": {"Part": "BatchPart"},
}
