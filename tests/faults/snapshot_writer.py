"""Guest program for the storage power-cut test: verifies the snapshots in a data directory, then takes more.

Prints "kept COUNT", then "acknowledged NUMBER" after each snapshot manifest is committed. Every fourth layer merges
older ones. Exits with an error if the state is incomplete.
"""

import itertools
import sys
from pathlib import Path

from tests.faults.log_writer import report
from tests.unit.storage.support import commit_manifest, manifest_of, new_storage, opened, slot


def items_of(number: int) -> list[tuple[bytes, bytes]]:
    """Return the items that are written before snapshot ``number``."""
    return [(slot(number) + slot(each), (slot(number) + slot(each)) * 220) for each in range(60)]


def main(directory: str) -> None:
    """Verify the state, then take snapshots until the power is cut."""
    path = Path(directory)
    storage = opened(path, verify=True) if path.exists() else new_storage(path)
    count = storage.manifest.frontier
    if list(storage.state.scan("table", b"", b"")) != [item for number in range(count) for item in items_of(number)]:
        sys.exit(f"the state does not match {count} snapshots")
    report("kept", count)
    for number in itertools.count(count):
        storage.state.put_many("table", items_of(number))
        task = storage.begin_snapshot(manifest_of(frontier=number + 1))
        task.write()
        commit_manifest(storage, task.manifest)
        storage.snapshot_taken(task.manifest)
        report("acknowledged", number)


if __name__ == "__main__":
    main(*sys.argv[1:])
