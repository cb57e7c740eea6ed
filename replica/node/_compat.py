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
        "turns.grants": "mainloop.read_grants",
        "turns.inbox": "mainloop.inbox",
        "turns.loop": "mainloop.loop",
        "turns.outcomes": "mainloop.applier",
        "turns.timers": "mainloop.timers",
        "upkeep": "maintenance",
        "upkeep.gauges": "maintenance.gauges",
    }.items()
}

RENAMED = {
    "replica.node.core": {"Core": "Engine"},
    "replica.node.linked": {"Linked": "PeerLinks"},
    "replica.node.stored": {"Stored": "ReplicaStorage"},
}
