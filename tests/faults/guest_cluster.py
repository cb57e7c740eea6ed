"""Guest program for the power-cut tests: runs a three-replica cluster under load in the emulated machine.

    python -m tests.faults.guest_cluster BOOT DURABILITY EXPECTATIONS

Starts the cluster in ``/data/cluster`` (created at the first boot), audits the outcomes of earlier boots (the JSON file
``EXPECTATIONS``) and prints ``{"audit": …}``. Then writes as client ``boot-N`` until the power is cut, printing each
acknowledgement.
"""

from __future__ import annotations

import asyncio
import os
import re
import sys
from pathlib import Path

import msgspec

from bench.load.event_loop import run
from bench.load.increments import MARKERS, Outcome, audit, marker, run_increments
from deploy import Cluster, ClusterError
from replica.client import connect_async

DIRECTORY = Path("/data/cluster")
IN_FLIGHT = 32
READY_TIMEOUT_S = 900.0
STALL_S = 60.0
OPERATION_TIMEOUT_S = 240.0
SLOW_MACHINE = {"heartbeat_s": 0.5, "election_timeout_min_s": 5.0, "election_timeout_max_s": 10.0}
"""Protocol timeouts for the emulated CPU, which is an order of magnitude slower than a real one."""


def report(value: object) -> None:
    """Print one JSON line in a loop: the port takes 32 KiB per write, and unbuffered output drops the rest."""
    rest = msgspec.json.encode(value) + b"\n"
    while rest:
        rest = rest[os.write(sys.stdout.fileno(), rest) :]


def missing_operations(outcomes: list[Outcome]) -> list[str]:
    """Return the acknowledged operations that appear in no file of any replica.

    A replica that ran without syncing refuses to start after a power cut, so its files are searched directly.
    """
    found: set[bytes] = set()
    for path in DIRECTORY.rglob("*"):
        if path.is_file():
            found.update(re.findall(re.escape(MARKERS) + rb"[a-z0-9-]+/[0-9]{10}", path.read_bytes()))
    return [
        f"{outcome.client}/{number}"
        for outcome in outcomes
        for number in outcome.acknowledged
        if marker(outcome.client, number) not in found
    ]


async def main(boot: int, durability: str, outcomes: list[Outcome]) -> None:
    """Start the cluster, audit earlier boots, and write until the power is cut."""
    if Cluster.exists(DIRECTORY):
        cluster = Cluster.open(DIRECTORY)
    else:
        cluster = Cluster.create(
            DIRECTORY, base_port=0, options=dict(SLOW_MACHINE), node={"durability": durability, "sync_mode": "inline"}
        )
    try:
        cluster.up(timeout_s=READY_TIMEOUT_S)
    except ClusterError as error:
        report({"failed": str(error), "missing": missing_operations(outcomes)})
        return
    async with connect_async(",".join(cluster.endpoints), timeout_s=OPERATION_TIMEOUT_S, stall_s=STALL_S) as store:
        report({"audit": await audit(store, outcomes)})
        await run_increments(
            store,
            f"boot-{boot}",
            in_flight=IN_FLIGHT,
            stop=asyncio.Event(),
            record=sys.stdout,
            timeout_s=OPERATION_TIMEOUT_S,
        )


if __name__ == "__main__":
    expected = msgspec.json.decode(Path(sys.argv[3]).read_bytes(), type=list[Outcome])
    run(main(int(sys.argv[1]), sys.argv[2], expected))
