"""Power-cut tests: three replicas run in an emulated machine that loses power under load.

``kill -9`` proves nothing about syncing, because the page cache survives it. Here the page cache is lost, and each
unflushed sector in the drive's cache survives at random.
"""

from __future__ import annotations

import random
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

from bench.load.increments import Audit, Outcome
from tests.faults.guest_cluster import IN_FLIGHT
from tests.support.emulator import Disk, Emulator, Machine

pytestmark = [pytest.mark.emulator, pytest.mark.timeout(10_800)]

DISK_BYTES = 4 << 30
FIRST_LINE_TIMEOUT_S = 900.0
LOAD_TIMEOUT_S = 900.0
PROJECT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def _emulator() -> None:
    if (reason := Emulator.available()) is not None:
        pytest.skip(f"no emulated machine: {reason}")


class PowerCutRig:
    """One disk that is booted repeatedly, with the client's outcome from each boot."""

    def __init__(self, directory: Path, durability: str) -> None:
        self.directory = directory
        self.durability = durability
        self.disk = Disk.create(directory / "disk", DISK_BYTES)
        self.outcomes: list[Outcome] = []
        self.boots = 0

    def boot(self) -> tuple[Machine, dict[str, Any]]:
        """Start the machine and return it with its first report."""
        self.boots += 1
        expectations = self.directory / f"expectations-{self.boots}.json"
        expectations.write_bytes(msgspec.json.encode(self.outcomes))
        machine = Emulator.boot(
            self.disk,
            [sys.executable, "-m", "tests.faults.guest_cluster", str(self.boots), self.durability, str(expectations)],
            timeout_s=FIRST_LINE_TIMEOUT_S + LOAD_TIMEOUT_S,
            records=self.directory / f"boot-{self.boots}",
            working_directory=PROJECT,
        )
        machine.wait_for_lines(1, timeout_s=FIRST_LINE_TIMEOUT_S)
        first: dict[str, Any] = msgspec.json.decode(machine.lines()[0])
        return machine, first

    def load_and_cut(self, machine: Machine, rng: random.Random, acknowledgements: int) -> Outcome:
        """Wait for that many acknowledgements, cut the power, and record the outcome."""
        machine.wait_for_lines(1 + acknowledgements, timeout_s=LOAD_TIMEOUT_S)
        cut = machine.cut_power(surviving=rng.random(), seed=rng.randrange(1 << 30), at_flush=rng.random() < 0.7)
        acknowledged = [msgspec.json.decode(line)["acknowledged"] for line in cut.lines[1:]]
        # Each worker had one operation in flight, and numbers are assigned in order.
        unknown: list[int] = []
        number, known = 0, set(acknowledged)
        while len(unknown) < IN_FLIGHT:
            number += 1
            if number not in known:
                unknown.append(number)
        outcome = Outcome(client=f"boot-{self.boots}", acknowledged=acknowledged, unknown=unknown)
        self.outcomes.append(outcome)
        return outcome


def note(text: str) -> None:
    """Print a line, which pytest shows on failure and with -s."""
    sys.stdout.write(f"\n{text}\n")
    sys.stdout.flush()


def audit_of(first: dict[str, Any]) -> Audit:
    assert "audit" in first, first
    return msgspec.convert(first["audit"], Audit)


def test_no_acknowledged_write_is_lost_in_repeated_power_cuts(tmp_path: Path) -> None:
    cuts = 10
    rng = random.Random(2)
    rig = PowerCutRig(tmp_path, "sync")
    for _ in range(cuts):
        machine, first = rig.boot()
        with machine:
            assert audit_of(first).clean, first
            outcome = rig.load_and_cut(machine, rng, rng.randrange(100, 600))
        note(f"cut {rig.boots}: {len(outcome.acknowledged)} acknowledged, no earlier write was lost")
    machine, first = rig.boot()
    with machine:
        found = audit_of(first)
    note(f"{cuts} power cuts: {found.acknowledged} acknowledged, total {found.total}, {len(found.lost)} lost")
    assert found.clean, found
    assert found.acknowledged == sum(len(outcome.acknowledged) for outcome in rig.outcomes)


def test_without_syncing_a_power_cut_loses_acknowledged_writes(tmp_path: Path) -> None:
    rig = PowerCutRig(tmp_path, "none")
    machine, _ = rig.boot()
    with machine:
        outcome = rig.load_and_cut(machine, random.Random(1), 200)
    assert outcome.acknowledged
    machine, first = rig.boot()
    with machine:
        # Replicas may refuse to start on unsynced files. Either way, writes must be missing.
        lost = first["missing"] if "failed" in first else audit_of(first).lost
    note(f"without syncing: {len(lost)} of {len(outcome.acknowledged)} acknowledged lost; {first}"[:300])
    assert lost


def test_a_long_report_is_not_truncated(tmp_path: Path) -> None:
    """The list of lost writes has a random length, and may exceed one write to the guest's port."""
    program = "from tests.faults.guest_cluster import report; report('x' * 100_000)"
    with Emulator.boot(
        Disk.create(tmp_path / "disk", 64 << 20),
        [sys.executable, "-c", program],
        timeout_s=FIRST_LINE_TIMEOUT_S,
        working_directory=PROJECT,
    ) as machine:
        (line,) = machine.wait_for_lines(1, timeout_s=FIRST_LINE_TIMEOUT_S)
    assert len(msgspec.json.decode(line)) == 100_000
