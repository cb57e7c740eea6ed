"""Module paths and names of earlier releases (see `replica.aliases`)."""

MOVED = {
    "replica.storage.coordinator": "replica.driver.protocol_driver",
    "replica.storage.folder": "replica.storage.data_directory",
    "replica.storage.learning": "replica.driver.catch_up",
    "replica.storage.log.pending": "replica.storage.log.memtable",
    "replica.storage.log.tail": "replica.storage.log.wal",
    "replica.storage.outvoted": "replica.storage.markers",
    "replica.storage.snapshots.exchange": "replica.storage.snapshots.transfer",
    "replica.storage.state.sealing": "replica.storage.state.checksums",
    "replica.storage.survival": "replica.storage.quorum_loss",
    "replica.storage.walk": "replica.storage.verify_worker",
}

RENAMED = {
    "replica.storage.coordinator": {
        "Anchor": "SnapshotManifest",
        "Coordinator": "ProtocolDriver",
        "Turn": "StepResult",
    },
}
