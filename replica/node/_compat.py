"""Module paths and class names of earlier releases; see `replica.aliases`."""

MOVED = {
    f"replica.node.{old}": f"replica.node.{new}"
    for old, new in {
        "clients.attachment": "clients.stream",
        "core": "engine",
        "folder": "startup",
        "leading": "leader",
        "leading.expiry": "leader.lease_expiry",
        "linked": "cluster.links",
        "stored": "persistence.replica_storage",
        "transitions": "persistence",
        "transitions.commits": "persistence.checkpoints",
        "transitions.transitions": "persistence",
        "turns": "mainloop",
        "turns.loop": "mainloop.loop",
        "turns.outcomes": "mainloop.applier",
        "turns.timers": "mainloop.loop",
        "upkeep": "maintenance",
        "upkeep.gauges": "maintenance.gauges",
    }.items()
} | {
    "replica.node.turns.grants": "replica.driver.read_grants",
    "replica.node.turns.inbox": "replica.driver.inbox",
}

RENAMED = {
    "replica.node.core": {"Core": "Engine"},
    "replica.node.linked": {"Linked": "PeerLinks"},
    "replica.node.stored": {"Stored": "ReplicaStorage"},
}
