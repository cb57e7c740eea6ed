"""What a seed decides about its cluster before the run starts."""

from dataclasses import dataclass, field

PROTOCOLS = ("multipaxos", "raft", "bodega", "fpaxos", "pigpaxos", "mencius", "sdpaxos", "chain", "craq", "n2paxos")
"""Those with a total order."""

ROTATION = (*PROTOCOLS, "raft", "bodega", "multipaxos", "raft", "multipaxos", "raft")
"""Consecutive seeds take these in turn."""

FIXED_MEMBERS = ("chain", "craq")
"""These cannot grow from one member."""

READ_LEASES = {"raft": "lease_s=0.35", "chain": "view_lease_s=0.6", "craq": "view_lease_s=0.6"}

DRIFT = 0.045
"""Two clocks then differ by just under the 10 % that read leases assume by default."""

RATE_LIMIT = 30
"""Writes per second and client, in the seeds that have a limit."""

LOGIN_TTL_S = 3
"""In half of the seeds, so that streams and waiting calls outlive their logins."""


@dataclass(frozen=True, kw_only=True)
class Plan:
    protocol: str = "multipaxos"
    options: str = ""
    replicas: int = 3
    grown: bool = False
    """One replica founds the cluster, and the others join it."""
    delay_s: float = 0.0002
    """One way between sites, of which there are three."""
    sync_s: float = 0.0005
    drift: float = 0.0
    """A clock runs right, or fast or slow by this share."""
    authentication: bool = False
    settings: dict = field(default_factory=dict)

    @property
    def founders(self):
        return 1 if self.grown else self.replicas


def draw_plan(random, protocol, needs=()):
    """``needs`` are those of the run's workloads."""
    options = [random.choice(["", *["heartbeat_s=0.1"] * 3])]
    if random.random() < 0.6:
        options.append(READ_LEASES.get(protocol, ""))
    plan = Plan(
        protocol=protocol,
        options=",".join(filter(None, options)),
        replicas=random.choice([3, 4, 5] if protocol in {"fpaxos", "pigpaxos", "n2paxos"} else [3] * 11 + [5]),
        delay_s=random.choice([0.0002, 0.004, 0.02]),
        sync_s=random.choice([0.0003, 0.002, 0.008]),
        drift=random.choice([0.0, DRIFT]),
        settings={
            "sync_mode": random.choice(["auto", "inline", "thread"]),
            "batch_max": random.choice([3, 512]),
            "snapshot.every_positions": random.choice([30, 100, 200_000]),
            "compaction.keep_revisions": random.choice([0, 0, 40]),
            "compaction.every_s": 2.0,
            "integrity.compare_every_s": random.choice([0.0, 0.0, 0.0, 6.0]),
            "integrity.scrub_every_s": random.choice([0.0, 0.0, 0.0, 6.0]),
            "limits.client_operations_per_s_max": RATE_LIMIT if random.random() < 0.15 or "rate limit" in needs else 0,
        },
        authentication=random.random() < 0.25 or "authentication" in needs,
    )
    plan.settings["etcd.login_ttl_s"] = random.choice([LOGIN_TTL_S, 3600])
    if "sync thread" in needs:
        plan.settings["sync_mode"] = "thread"
    return plan
