"""A program for an emulated machine: says how many snapshots a data folder kept, then takes the next ones.

Standard output: "kept COUNT", then "acknowledged NUMBER" after each snapshot's anchor. Every fourth layer takes others
in. A state that lacks anything ends the program with an error.
"""

import itertools
import sys
from pathlib import Path

from tests.faults.log_writer import say
from tests.unit.storage.support import commit_manifest, manifest_of, new_storage, opened, slot


def items_of(number: int) -> list[tuple[bytes, bytes]]:
    """What is written before the snapshot of that number."""
    return [(slot(number) + slot(each), (slot(number) + slot(each)) * 220) for each in range(60)]


def main(folder: str) -> None:
    """Check, and write on."""
    path = Path(folder)
    storage = opened(path, verify=True) if path.exists() else new_storage(path)
    count = storage.manifest.frontier
    if list(storage.state.scan("table", b"", b"")) != [item for number in range(count) for item in items_of(number)]:
        sys.exit(f"the state isn't what {count} snapshots leave")
    say("kept", count)
    for number in itertools.count(count):
        storage.state.put_many("table", items_of(number))
        task = storage.begin_snapshot(manifest_of(frontier=number + 1))
        task.write()
        commit_manifest(storage, task.manifest)
        storage.snapshot_taken(task.manifest)
        say("acknowledged", number)


if __name__ == "__main__":
    main(*sys.argv[1:])
