"""The power is cut in an emulated machine: while the log commits and takes its tail over, or snapshots are taken.

Of what the drive has not been asked to flush, each sector survives or not by chance (`tests.support.emulator`). The
whole store goes through the same in `test_power_cut`.
"""

import random
import sys
from pathlib import Path

import pytest

from tests.faults.test_emulator import DISK_BYTES, acknowledged_in, note
from tests.support.emulator import Disk, Emulator, Writeback

CUTS = 8
LIFE_S = 600.0
PROJECT = Path(__file__).parents[2]

pytestmark = [
    pytest.mark.emulator,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(Emulator.available() is not None, reason=f"no emulated machine: {Emulator.available()}"),
]


@pytest.mark.parametrize(("writer", "most"), [("log_writer", 300), ("snapshot_writer", 7)])
def test_what_was_acknowledged_is_kept_wherever_the_power_is_cut(tmp_path: Path, writer: str, most: int) -> None:
    seed = random.randrange(2**32)
    note(f"seed {seed}")
    chance = random.Random(seed)
    disk = Disk.create(tmp_path / "disk", DISK_BYTES)
    owed = 0  # every number below was acknowledged
    for cut in range(CUTS + 1):
        command = [sys.executable, "-m", f"tests.faults.{writer}", "/data/folder"]
        # In turn the cruellest for a missing sync, and the cruellest for a missing barrier.
        writeback, surviving = ((Writeback.LAZY, 0.0), (Writeback.EAGER, 0.5))[cut % 2]
        with Emulator.boot(
            disk,
            command,
            timeout_s=LIFE_S,
            records=tmp_path / f"boot-{cut}",
            working_folder=PROJECT,
            writeback=writeback,
        ) as machine:
            first = machine.wait_for_line(lambda line: line.startswith("kept "), timeout_s=LIFE_S)
            kept = int(machine.lines()[first].split()[1])
            assert kept >= owed, f"seed {seed}, cut {cut}: {kept} were kept of {owed} acknowledged"
            if cut == CUTS:
                break  # this boot only shows what the last cut has left
            if cut % 4 == 3:
                count = 0  # soon after a recovery, before much else
            else:
                count = chance.randint(1, most)
                machine.wait_for_lines(1 + count, timeout_s=LIFE_S)
            power_cut = machine.cut_power(surviving=surviving, seed=seed + cut, at_flush=surviving > 0)
        acknowledged = acknowledged_in(power_cut.lines)
        assert len(acknowledged) >= count
        owed = max([kept, *(number + 1 for number in acknowledged)])
        note(
            f"cut {cut}: kept {kept}, acknowledged up to {owed}, {power_cut.flushes} flushes, "
            f"{power_cut.sectors_survived} of {power_cut.sectors_held} sectors in the drive's cache survived"
        )
