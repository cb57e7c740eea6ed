"""Module paths and names of earlier releases (see `replica.aliases`)."""

MOVED = {
    "replica.consensus.batching": "replica.consensus.leader.batching",
    "replica.consensus.changes": "replica.consensus.membership",
    "replica.consensus.contacts": "replica.consensus.leader.check_quorum",
    "replica.consensus.delivery": "replica.consensus.slots.delivery",
    "replica.consensus.embedding": "replica.consensus.composition.embedding",
    "replica.consensus.ending": "replica.consensus.composition.sealing",
    "replica.consensus.homes": "replica.consensus.composition.preferred_leaders",
    "replica.consensus.merged": "replica.consensus.composition.merged_logs",
    "replica.consensus.rounds": "replica.consensus.leader.read_index",
    "replica.consensus.succession": "replica.consensus.handover",
    "replica.consensus.succession.choice": "replica.consensus.handover.agreement",
    "replica.consensus.succession.inheritance": "replica.consensus.handover.transfer",
    "replica.consensus.tail": "replica.consensus.slots.retention",
    "replica.consensus.turn": "replica.consensus.step",
    "replica.consensus.values": "replica.consensus.slots.values",
    "replica.consensus.window": "replica.consensus.slots.window",
}

RENAMED = {
    "replica.consensus.batching": {"Intake": "CommandQueue", "cut": "take_batch"},
    "replica.consensus.changes": {
        "Stranded": "UnsafeChangeError",
        "obstacle": "find_obstacle",
        "steps": "plan_change",
        "successor": "next_configuration",
    },
    "replica.consensus.contacts": {"Contacts": "QuorumMonitor"},
    "replica.consensus.embedding": {"Part": "EmbeddedProtocol"},
    "replica.consensus.homes": {"Homes": "PreferredLeaders"},
    "replica.consensus.rounds": {"ReadRounds": "ReadIndexQueue"},
    "replica.consensus.succession": {
        "Choice": "ConfigurationAgreement",
        "Estate": "HandoverState",
        "Inheritance": "StateHandover",
    },
    "replica.consensus.tail": {"Tail": "LogRetention"},
    "replica.consensus.turn": {"TurnState": "StepState"},
}
