"""Module paths that earlier releases documented, or that their pickles name. See `replica.aliases`."""

MOVED = {
    "replica.metadata.answers": "replica.metadata.results",
    "replica.metadata.core": "replica.metadata.storage.database",
    "replica.metadata.filters": "replica.metadata.query.filters",
    "replica.metadata.keys": "replica.metadata.storage.keys",
    "replica.metadata.lifecycle.resume": "replica.metadata.attempts.resume",
    "replica.metadata.loading": "replica.metadata.bulk_load",
    "replica.metadata.machine": "replica.metadata.tracking.capture.system_metrics",
    "replica.metadata.picture": "replica.metadata.rendering.graphs",
    "replica.metadata.queries": "replica.metadata.objects.history",
    "replica.metadata.resuming": "replica.metadata.attempts.resume",
    "replica.metadata.runs": "replica.metadata.tracking.manager",
    "replica.metadata.search": "replica.metadata.query.plan",
    "replica.metadata.tracking.blocking": "replica.metadata.sync_run",
    "replica.metadata.tracking.fluent": "replica.metadata.fluent",
    "replica.metadata.tracking.media": "replica.metadata.tracking.artifacts.media",
    "replica.metadata.tracking.records": "replica.metadata.tracking.spooling.records",
    "replica.metadata.tracking.sync_run": "replica.metadata.sync_run",
    "replica.metadata.tracking.system_metrics": "replica.metadata.tracking.capture.system_metrics",
    "replica.metadata.tracking.worker": "replica.metadata.tracking.processes.worker",
    "replica.metadata.transfer.importing": "replica.metadata.transfer.importer",
    "replica.metadata.unit": "replica.metadata.storage.transaction",
    "replica.metadata.values": "replica.metadata.properties",
}
RENAMED = {
    "replica.metadata.runs": {"Output": "replica.metadata.lifecycle.outputs:Output"},
    "replica.metadata.machine": {"Machine": "SystemMonitor"},
    "replica.metadata.resuming": {"Taken": "ResumedRun"},
    "replica.metadata.search": {"Beside": "RelatedData"},
    "replica.metadata.transfer.importing": {"Brought": "ImportReport", "bring": "import_records"},
    "replica.metadata.unit": {"Unit": "TransactionBuilder"},
}
