"""The measurements of ``make figures``, the most important first.

The numbers of repetitions are fixed here, before a run, and every repetition is published.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple, TypeAlias

Detail: TypeAlias = Literal["histograms", "series"]


class Measurement(NamedTuple):
    """A benchmark command. ``DIR`` stands for its results directory, and ``PYTHON`` for MLflow's interpreter."""

    name: str
    estimate_s: int
    """The duration on two idle cores."""
    command: str
    trial: str
    """Options that override the command's sizes in a trial."""
    needs: tuple[str, ...] = ()
    """The other programs that it runs."""
    details: tuple[Detail, ...] = ()
    """The bulky parts of its runs that its tables read, and that its data file therefore keeps."""


_MICRO: Final = "python -m bench.micro."
_METADATA: Final = f"{_MICRO}micro_metadata"
_OWN_SUITE: Final = "bench/figures/suite.toml"
_MODELLED: Final = " ".join(
    f"--protocol {name}" for name in ("null", "multipaxos", "fpaxos", "raft", "epaxos", "wpaxos", "abd")
)
_ONCE: Final = "--repetitions 1 --seconds 0.5"
_SHORT: Final = "--repetitions 1 --scale 0.5"

_PAIRS: Final = " --scale 2 --repetitions 28"
"""In a pilot of 14 pairs, the ratio of two etcd clusters had a standard deviation of up to 14 %, in runs of 0.6 s as in
runs of 2 s. So more pairs help, and longer runs do not. With 28, a control's interval is about ±5 %, and passes nine
times in ten even at that noise. A run lasts 0.8 s, and its warm-up includes Synod's first checkpoint.
"""

_BATCH_PAIRS: Final = " --scale 2 --repetitions 56"
"""Large transactions are noisier: in their pilot of 28 pairs, the control's interval was ±7 %."""


def _suite(suite: str, *experiments: str) -> str:
    only = "".join(f" --only {name}" for name in experiments)
    return f"synod bench suite {suite}{only} --no-ceilings --no-report --into DIR"


def _advice(workload: str, topology: str, *protocols: str, users: int = 3, seconds: int = 10) -> Measurement:
    """In ``seconds``, the farthest user must get through the whole mix: 20 calls of `team`, or 50 of `serving`."""
    command = (
        f"synod advise --for metadata --workload {workload} --topology {topology} --protocol {','.join(protocols)} "
        f"--measure --top {len(protocols)} --seconds {seconds} --repetitions 2 --survive-regions 0 --driver process "
        f"--users {users} --into DIR --json"
    )
    return Measurement(f"{workload}-{topology}", (30 + 2 * seconds) * len(protocols), command, "--top 1 --seconds 3")


PLAN: Final = (
    Measurement("variants", 1200, "synod bench suite variants --into DIR", _SHORT, ("Docker",), ("histograms",)),
    Measurement(
        "organisation",
        480,
        f"{_METADATA} organisation --runs 3000 --interval 5 --first 200 --mlflow PYTHON --json",
        "--runs 20 --first 10 --seconds 2 --interval 2",
        ("MLflow", "PostgreSQL"),
    ),
    Measurement("etcd", 1450, _suite("gateway", "page", "count", "get", "cas", "put") + _PAIRS, _ONCE, ("etcd", "Go")),
    Measurement("transactions", 320, _suite("gateway", "batch") + _BATCH_PAIRS, _ONCE, ("etcd", "Go")),
    Measurement("batched", 600, _suite("bench/figures/batched.toml"), _ONCE, ("etcd", "Go")),
    *(
        Measurement(shaper, 700, _suite("bench/figures/shapers.toml", shaper), _SHORT, ("Docker",), ("histograms",))
        for shaper in ("netem", "relay")
    ),
    Measurement(
        "containers", 450, _suite("bench/figures/containers.toml"), "--scale 0.3", ("etcd", "Docker"), ("histograms",)
    ),
    Measurement("pauses", 330, f"{_MICRO}micro_pauses --repetitions 5 --json", "--repetitions 1", ("etcd",)),
    Measurement(
        "fanout",
        300,
        f"{_MICRO}micro_fanout --systems etcd synod --repetitions 3 --json",
        "--repetitions 1 --clients 6 --watches 50 --puts 50 --leases 20 --waiters 4 --seconds 1",
        ("etcd", "Go"),
    ),
    Measurement("own-client", 400, _suite(_OWN_SUITE, "own-client"), _SHORT, ("etcd",), ("histograms",)),
    Measurement(
        "faults",
        130,
        _suite("availability", "kill-leader", "kill-follower", "pause-leader", "hung-disk", "slow-disk", "members"),
        "--scale 0.5",
        details=("series",),
    ),
    Measurement(
        "keys", 110, f"{_MICRO}scale --keys 1000000 --only memory restart replace backup disk --json", "--keys 2000"
    ),
    Measurement(
        "calibration",
        100,
        f"synod model calibrate --passes 2 {_MODELLED} --out DIR/calibration.json",
        "--passes 1 --seconds 0.1",
    ),
    Measurement(
        "regions",
        175,
        _suite("wan", "wan5") + " --repetitions 1 --seconds 8",
        "--scale 0.3 --seconds 2",
        details=("histograms",),
    ),
    _advice("team", "wan3", "multipaxos", "bodega", "mencius"),
    _advice("serving", "wan3", "multipaxos", "bodega"),
    _advice("team", "offices", "multipaxos", "bodega", users=12, seconds=20),
    Measurement(
        "traces",
        50,
        f"{_METADATA} traces --traces 2000 --repetitions 5 --mlflow PYTHON --json",
        "--traces 100 --repetitions 1",
        ("MLflow", "PostgreSQL"),
    ),
    Measurement("tls", 130, f"{_MICRO}micro_tls --tokens --seconds 1 --repetitions 24 --json", _ONCE),
    Measurement("authorization", 35, f"{_MICRO}micro_auth --json", "--pairs 8"),
    Measurement(
        "watches",
        180,
        f"{_MICRO}micro_watch --seconds 2 --repetitions 12 --json",
        f"{_ONCE} --watchers 20 --leases 100",
    ),
    Measurement(
        "switch",
        90,
        f"{_MICRO}micro_switch --keys 1000000 --repetitions 2 --tour raft sdpaxos multipaxos --json",
        "--keys 500 --repetitions 1",
    ),
    Measurement("leaderless", 80, _suite(_OWN_SUITE, "leaderless"), _SHORT),
    Measurement(
        "sql",
        130,
        f"{_METADATA} compare --processes 2 --tasks 16 --repetitions 12 --seconds 2 --json",
        _ONCE,
        ("PostgreSQL",),
    ),
    Measurement(
        "point-size", 55, f"{_METADATA} slow --replicas 1 --steps 3000 --calls native log-batch --json", "--steps 20"
    ),
    Measurement("long-curves", 35, f"{_METADATA} many --replicas 1 --points 4000000 --json", "--points 4000"),
    Measurement(
        "lineage", 90, f"{_METADATA} scale --artifacts 50000 --edges 500000 --json", "--artifacts 300 --edges 900"
    ),
    Measurement("conflicts", 250, _suite(_OWN_SUITE, "conflicts"), "--scale 0.2", details=("histograms",)),
    Measurement("migration", 75, _suite(_OWN_SUITE, "migration"), "--seconds 30", details=("histograms", "series")),
    Measurement(
        "everyday",
        1250,
        f"{_MICRO}everyday --seed 8629 --scale 1.02 --mlflow PYTHON --json",
        "--scale 0.001",
        ("etcd", "MLflow", "PostgreSQL"),
    ),
)
