"""Guest program for the storage power-cut test: verifies the numbers in a protocol log, then commits more.

Prints "kept COUNT", then "acknowledged NUMBER" after each commit. Commits vary in size, and the WAL is so small that it
is checkpointed every few commits. Exits with an error if the log is incomplete.
"""

import itertools
import sys
from pathlib import Path

from replica.consensus.interface import Discard, Put, Write
from replica.driver.protocol_driver import LAST_KEY
from replica.storage.disk.files import make_directory
from replica.storage.log.log import LogEnvironment
from tests.unit.storage.support import IDENTITY, SPEC, Vote, manifest_of, reopened, slot

WAL_BYTES = 256 << 10
KEPT = 100
"""Older numbers are discarded, this many at a time."""


def value_of(number: int) -> bytes:
    """Return the value for a number, from a few bytes to several blocks."""
    return b"%d." % number * (1, 40, 3000)[number % 3]


def writes_of(number: int) -> list[Write]:
    """Return the group of writes for a number."""
    writes: list[Write] = [
        Put("votes", slot(number), Vote(number, value_of(number))),
        Put("promises", b"p", Vote(number)),
    ]
    if number % KEPT == 0:
        writes.append(Discard("votes", b"", slot(number - KEPT)))
    return writes


def verify_log(log: LogEnvironment) -> int:
    """Return how many numbers were committed. Exit if the log's contents do not match that count."""
    last = log.reader(SPEC).get("promises", b"p")
    count = last.ballot + 1 if isinstance(last, Vote) else 0
    floor = max(0, (count - 1) // KEPT * KEPT - KEPT)
    expected = [(slot(number), Vote(number, value_of(number))) for number in range(floor, count)]
    if list(log.reader(SPEC).scan("votes", b"", LAST_KEY)) != expected:
        sys.exit(f"the log does not match {count} committed groups")
    return count


def main(directory: str) -> None:
    """Verify the log, then commit until the power is cut."""
    path = Path(directory)
    if not (path / "made").exists():
        make_directory(path)
        LogEnvironment.create(path, IDENTITY, manifest_of())
        make_directory(path / "made")
    log = reopened(path, wal_bytes=WAL_BYTES)
    count = verify_log(log)
    report("kept", count)
    for number in itertools.count(count):
        log.commit([writes_of(number)])
        report("acknowledged", number)


def report(word: str, number: int) -> None:
    """Print a line for the test on the host."""
    sys.stdout.write(f"{word} {number}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
