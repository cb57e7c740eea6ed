"""Module paths, class names and report keys of earlier releases (see `replica.aliases`)."""

from replica.simulation.invariants.base import InvariantChecker

Witness = InvariantChecker

ROLLBACK_CHECK = "a disk that went back is recognised"
"""The released name of the rollback check, as it appears in `Report.checks` and `Specimen.caught_by`."""

COUNTER_ALIASES = {
    "batches retried": "runs retried",
    "disks rolled back": "disks that went back",
    "pauses within an iteration": "pauses within a turn",
    "reads with an ambiguous execution": "reads of which nobody knows when they saw what they saw",
    "refused: disk rolled back": "refused: the disk went back",
    "replicas stopped after a disk rollback": "replicas stopped because their disk went back",
    "replicas stopped after a disk replacement": "replicas stopped because their disk is another",
    "snapshots requested": "snapshots wished for",
    "state transfer updates lost": "news of lessons lost",
    "state transfers ended by a seal": "lessons ended by a seal",
    "state transfers started": "lessons begun",
}
"""The released key of each renamed coverage counter. `Report.counters` holds a count under both keys."""

MOVED = {
    "replica.simulation.world": "replica.simulation.environment.world",
    "replica.simulation.clock": "replica.simulation.environment.clock",
    "replica.simulation.network": "replica.simulation.environment.network",
    "replica.simulation.disk": "replica.simulation.environment.disk",
    "replica.simulation.frames": "replica.simulation.environment.frames",
    "replica.simulation.host": "replica.simulation.server.host",
    "replica.simulation.process": "replica.simulation.server.process",
    "replica.simulation.machine": "replica.simulation.server.state",
    "replica.simulation.clients": "replica.simulation.workload.client",
    "replica.simulation.seen": "replica.simulation.workload.history",
    "replica.simulation.record": "replica.simulation.workload.history_export",
    "replica.simulation.judge": "replica.simulation.oracles.base",
    "replica.simulation.oracle": "replica.simulation.oracles.total_order",
    "replica.simulation.objects": "replica.simulation.oracles.per_object",
    "replica.simulation.registers": "replica.simulation.oracles.registers",
    "replica.simulation.converging": "replica.simulation.oracles.convergence",
    "replica.simulation.model": "replica.simulation.oracles.total_order_model",
    "replica.simulation.plain": "replica.simulation.oracles.per_key_model",
    "replica.simulation.checks": "replica.simulation.oracles.history_checks",
    "replica.simulation.serial": "replica.simulation.oracles.precedence_graph",
    "replica.simulation.witnesses": "replica.simulation.invariants.registry",
    "replica.simulation.witness": "replica.simulation.invariants.base",
    "replica.simulation.abd_witness": "replica.simulation.invariants.abd",
    "replica.simulation.chain_witness": "replica.simulation.invariants.chain",
    "replica.simulation.dynamo_witness": "replica.simulation.invariants.dynamo",
    "replica.simulation.epaxos_witness": "replica.simulation.invariants.epaxos",
    "replica.simulation.logs_witness": "replica.simulation.invariants.multi_log",
    "replica.simulation.pigpaxos_witness": "replica.simulation.invariants.pigpaxos",
    "replica.simulation.placed_witness": "replica.simulation.invariants.placement",
    "replica.simulation.raft_witness": "replica.simulation.invariants.raft",
    "replica.simulation.wpaxos_witness": "replica.simulation.invariants.wpaxos",
}

RENAMED = {
    "replica.simulation.abd_witness": {"AbdWitness": "AbdChecker"},
    "replica.simulation.chain_witness": {"ChainWitness": "ChainChecker"},
    "replica.simulation.dynamo_witness": {"DynamoWitness": "DynamoChecker"},
    "replica.simulation.epaxos_witness": {"EPaxosWitness": "EPaxosChecker"},
    "replica.simulation.logs_witness": {"LogsWitness": "MultiLogChecker"},
    "replica.simulation.pigpaxos_witness": {"PigPaxosWitness": "PigPaxosChecker"},
    "replica.simulation.placed_witness": {"PlacedWitness": "PlacementChecker"},
    "replica.simulation.raft_witness": {"RaftWitness": "RaftChecker"},
    "replica.simulation.wpaxos_witness": {"WPaxosWitness": "WPaxosChecker", "M2PaxosWitness": "M2PaxosChecker"},
    "replica.simulation.witness": {
        "Witness": "InvariantChecker",
        "SoloWitness": "SingleReplicaChecker",
        "MultiPaxosWitness": "replica.simulation.invariants.multipaxos:MultiPaxosChecker",
        "Controls": "replica.simulation.controls:Controls",
    },
}
# The registry imported every checker class, and defined three more names.
RENAMED["replica.simulation.witnesses"] = {old: new for names in RENAMED.values() for old, new in names.items()} | {
    "WITNESSES": "CHECKERS",
    "witness_named": "create_checker",
    "watching": "default_checker_name",
}
