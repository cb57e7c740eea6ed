"""Power-cut tests of the storage layer, during log commits, WAL checkpoints and snapshots.

Each unflushed sector survives at random (`tests.support.emulator`). `test_power_cut` does the same to a whole cluster.
"""

import random
import sys
from pathlib import Path

import pytest

from tests.faults.emulator_support import DISK_BYTES, acknowledged_in, note
from tests.support.emulator import Disk, Emulator, Writeback

CUTS = 8
LIFETIME_S = 600.0
PROJECT = Path(__file__).parents[2]

pytestmark = [
    pytest.mark.emulator,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(Emulator.available() is not None, reason=f"no emulated machine: {Emulator.available()}"),
]


@pytest.mark.parametrize(("writer", "most"), [("log_writer", 300), ("snapshot_writer", 7)])
def test_acknowledged_writes_survive_a_power_cut_at_any_point(tmp_path: Path, writer: str, most: int) -> None:
    seed = random.randrange(2**32)
    note(f"seed {seed}")
    rng = random.Random(seed)
    disk = Disk.create(tmp_path / "disk", DISK_BYTES)
    required = 0  # every smaller number was acknowledged
    for cut in range(CUTS + 1):
        command = [sys.executable, "-m", f"tests.faults.{writer}", "/data/directory"]
        # Alternate between the worst case for a missing sync and that for a missing barrier.
        writeback, surviving = ((Writeback.LAZY, 0.0), (Writeback.EAGER, 0.5))[cut % 2]
        with Emulator.boot(
            disk,
            command,
            timeout_s=LIFETIME_S,
            records=tmp_path / f"boot-{cut}",
            working_directory=PROJECT,
            writeback=writeback,
        ) as machine:
            first = machine.wait_for_line(lambda line: line.startswith("kept "), timeout_s=LIFETIME_S)
            kept = int(machine.lines()[first].split()[1])
            assert kept >= required, f"seed {seed}, cut {cut}: {kept} were kept of {required} acknowledged"
            if cut == CUTS:
                break  # the last boot only verifies
            if cut % 4 == 3:
                count = 0  # cut right after recovery
            else:
                count = rng.randint(1, most)
                machine.wait_for_lines(1 + count, timeout_s=LIFETIME_S)
            power_cut = machine.cut_power(surviving=surviving, seed=seed + cut, at_flush=surviving > 0)
        acknowledged = acknowledged_in(power_cut.lines)
        assert len(acknowledged) >= count
        required = max([kept, *(number + 1 for number in acknowledged)])
        note(
            f"cut {cut}: kept {kept}, acknowledged up to {required}, {power_cut.flushes} flushes, "
            f"{power_cut.sectors_survived} of {power_cut.sectors_held} sectors in the drive's cache survived"
        )
