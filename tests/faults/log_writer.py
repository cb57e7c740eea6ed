"""A program for an emulated machine: says which numbers a log kept, then commits the next ones.

Standard output: "kept COUNT", then "acknowledged NUMBER" after each commit. The log's tail is so short that it is taken
over every few commits, and the commits are small and large. A log that lacks anything ends the program with an error.
"""

import itertools
import sys
from pathlib import Path

from replica.consensus.interface import Discard, Put, Write
from replica.driver.protocol_driver import LAST_KEY
from replica.storage.disk.files import make_directory
from replica.storage.log.log import LogEnvironment
from tests.unit.storage.support import IDENTITY, SPEC, Vote, manifest_of, reopened, slot

TAIL_BYTES = 256 << 10
KEPT = 100
"""Older numbers are discarded, as many at a time."""


def value_of(number: int) -> bytes:
    """What is written for a number: sometimes a few bytes, sometimes several blocks."""
    return b"%d." % number * (1, 40, 3000)[number % 3]


def writes_of(number: int) -> list[Write]:
    """The group of a number."""
    writes: list[Write] = [
        Put("votes", slot(number), Vote(number, value_of(number))),
        Put("promises", b"p", Vote(number)),
    ]
    if number % KEPT == 0:
        writes.append(Discard("votes", b"", slot(number - KEPT)))
    return writes


def kept(log: LogEnvironment) -> int:
    """How many numbers the log holds or has held. Exits when it isn't what so many groups leave."""
    last = log.reader(SPEC).get("promises", b"p")
    count = last.ballot + 1 if isinstance(last, Vote) else 0
    floor = max(0, (count - 1) // KEPT * KEPT - KEPT)
    expected = [(slot(number), Vote(number, value_of(number))) for number in range(floor, count)]
    if list(log.reader(SPEC).scan("votes", b"", LAST_KEY)) != expected:
        sys.exit(f"the log isn't what {count} groups leave")
    return count


def main(folder: str) -> None:
    """Check, and write on."""
    path = Path(folder)
    if not (path / "made").exists():
        make_directory(path)
        LogEnvironment.create(path, IDENTITY, manifest_of())
        make_directory(path / "made")
    log = reopened(path, wal_bytes=TAIL_BYTES)
    count = kept(log)
    say("kept", count)
    for number in itertools.count(count):
        log.commit([writes_of(number)])
        say("acknowledged", number)


def say(word: str, number: int) -> None:
    """A line for whoever cuts the power."""
    sys.stdout.write(f"{word} {number}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
