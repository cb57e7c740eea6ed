"""Microbenchmark of the key-value state machine: CPU µs per operation, by step, batch size and store.

``python -m bench.micro.micro_kv [--puts 40000] [--rounds 3] [--keys 1000] [--value-bytes 128] [--folder DIR] [--json]``

The steps follow a put: the client encodes the batch, the leader validates it, every replica applies it (decoding,
session, history, and a state commit every ``COMMIT_PUTS``), and the serving replica encodes the results. The ``null``
store does nothing, which isolates the state machine. With ``compacting``, every put also pays for removing an older
version. Times are the best round's on one thread; compare within one run.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import starmap
from pathlib import Path
from typing import Final

import msgspec

from replica.consensus.interface import Command
from replica.kv.batches import encode_operations, pack_payload, validate_batch
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.kv.operations import AnyOperation, Compact, Get, OpenSession, Put, Range
from replica.kv.outcomes import Outcome
from replica.kv.store import Store
from replica.storage.state.store import LmdbStore

BATCH_SIZES: Final = (1, 16, 128, 512)

COMMIT_PUTS: Final = 16_384
"""Puts between state commits, about as on a busy replica."""

COMPACTION_PUTS: Final = 8192
"""Puts between compactions, and the number of revisions kept."""


class Cost(msgspec.Struct, frozen=True):
    """CPU µs per operation."""

    step: str
    store: str
    batch: int = msgspec.field(name="run")
    us: float


class NullStore:
    """A store that holds nothing."""

    def get(self, table: str, key: bytes) -> bytes | None:
        return None

    def put(self, table: str, key: bytes, value: bytes) -> None:
        pass

    def put_many(self, table: str, items: list[tuple[bytes, bytes]], *, append: bool = False) -> None:
        pass

    def delete(self, table: str, key: bytes) -> bool:
        return False

    def delete_many(self, table: str, keys: Iterable[bytes]) -> None:
        pass

    def seek(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        return None

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[tuple[bytes, bytes] | None]:
        return [None] * len(starts)

    def seek_before(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        return None

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return iter(())

    def count(self, table: str) -> int:
        return 0

    def clear(self) -> None:
        pass

    def commit(self) -> None:
        pass


class Load:
    """The same puts for every variant."""

    def __init__(self, *, puts: int, keys: int, value_bytes: int, seed: int = 1) -> None:
        rng = random.Random(seed)
        value = rng.randbytes(value_bytes)
        self.operations = [Put(b"key%08d" % rng.randrange(keys), value) for _ in range(puts)]
        self.gets = [Get(put.key) for put in self.operations]

    def batches(self, batch: int) -> list[list[AnyOperation]]:
        """Split the puts into batches."""
        return [list(self.operations[at : at + batch]) for at in range(0, len(self.operations), batch)]


def commands(batches: list[list[AnyOperation]]) -> list[Command]:
    """Turn one session's batches into commands, with acknowledgements lagging by one batch."""
    made = []
    sequence = 1
    for operations in batches:
        acknowledged = max(0, sequence - 1 - len(operations))
        payload = pack_payload(acknowledged, encode_operations(operations))
        made.append(Command(payload, 1, sequence, len(operations)))
        sequence += len(operations)
    return made


def timed(action: Callable[[], object], operations: int) -> float:
    """Return the CPU µs per operation."""
    began = time.process_time_ns()
    action()
    return (time.process_time_ns() - began) / operations / 1000


def apply_all(machine: StateMachine, decided: list[Command], *, compacting: bool) -> None:
    """Apply each command at its own position, committing periodically."""
    uncommitted = 0
    uncompacted = 0
    for command in decided:
        machine.apply(machine.applied + 1, (command,))
        uncommitted += command.count
        uncompacted += command.count
        if compacting and uncompacted >= COMPACTION_PUTS and machine.revision > COMPACTION_PUTS:
            compact = encode_operations([Compact(machine.revision - COMPACTION_PUTS)])
            machine.apply(machine.applied + 1, (Command(pack_payload(0, compact)),))
            uncompacted = 0
        if uncommitted >= COMMIT_PUTS:
            machine.commit()
            uncommitted = 0
    machine.commit()


class Measurement:
    """Times all steps, keeping the best round of each."""

    def __init__(self, load: Load, directory: Path) -> None:
        self._load = load
        self._directory = directory
        self._environments = 0
        self._best: dict[tuple[str, str, int], float] = {}

    def round(self) -> None:
        """Measure everything once."""
        for batch in BATCH_SIZES:
            batches = self._load.batches(batch)
            decided = commands(batches)
            self._time_codec(batch, batches)
            self._time_apply("apply", "null", NullStore(), batch, decided)
            self._time_reads("memory", batch, self._time_apply("apply", "memory", MemoryStore(), batch, decided))
            with closing(self._environment()) as store:
                self._time_reads("lmdb", batch, self._time_apply("apply", "lmdb", store, batch, decided))
            with closing(self._environment()) as store:
                self._time_apply("apply, compacting", "lmdb", store, batch, decided, compacting=True)

    def costs(self) -> list[Cost]:
        return [Cost(step, store, batch, round(us, 3)) for (step, store, batch), us in self._best.items()]

    def _time_codec(self, batch: int, batches: list[list[AnyOperation]]) -> None:
        puts = len(self._load.operations)
        encoded = [(encode_operations(operations), len(operations)) for operations in batches]
        outcomes = [Outcome(session=1, sequence=1, count=count, first_revision=1_000_000) for _, count in encoded]
        self._record("encode run", "", batch, timed(lambda: list(map(encode_operations, batches)), puts))
        self._record("validate run", "", batch, timed(lambda: list(starmap(validate_batch, encoded)), puts))
        self._record("encode results", "", batch, timed(lambda: [one.encoded() for one in outcomes], puts))

    def _time_apply(
        self, step: str, name: str, store: Store, batch: int, decided: list[Command], *, compacting: bool = False
    ) -> StateMachine:
        machine = StateMachine(store)
        opening = encode_operations([OpenSession(b"nonce")])
        machine.apply(1, (Command(pack_payload(0, opening)),))
        us = timed(
            lambda: apply_all(machine, decided, compacting=compacting), sum(command.count for command in decided)
        )
        self._record(step, name, batch, us)
        return machine

    def _time_reads(self, name: str, batch: int, machine: StateMachine) -> None:
        gets = self._load.gets
        self._record("get", name, batch, timed(lambda: machine.query(gets), len(gets)))
        keys = machine.digest().keys
        self._record("range, a key", name, batch, timed(lambda: machine.query([Range(b"", b"")]), keys))

    def _environment(self) -> LmdbStore:
        self._environments += 1
        path = self._directory / str(self._environments)
        path.mkdir()
        return LmdbStore(path)

    def _record(self, step: str, store: str, batch: int, us: float) -> None:
        key = (step, store, batch)
        self._best[key] = min(us, self._best.get(key, us))


def table(costs: list[Cost]) -> str:
    """Format one row per step and store, and one column per batch size."""
    lines = [f"{'CPU µs per operation':<28}" + "".join(f"{f'batch {batch}':>12}" for batch in BATCH_SIZES)]
    rows: dict[tuple[str, str], dict[int, float]] = {}
    for cost in costs:
        rows.setdefault((cost.step, cost.store), {})[cost.batch] = cost.us
    for (step, store), row in rows.items():
        label = f"{step} ({store})" if store else step
        lines.append(f"{label:<28}" + "".join(f"{row[batch]:>12.2f}" for batch in BATCH_SIZES))
    return "\n".join(lines)


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--puts", type=int, default=40_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=1000)
    parser.add_argument("--value-bytes", type=int, default=128)
    parser.add_argument("--folder", dest="directory", type=Path, help="parent of the LMDB environments; default: /tmp")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    load = Load(puts=arguments.puts, keys=arguments.keys, value_bytes=arguments.value_bytes)
    with tempfile.TemporaryDirectory(prefix="synod-micro-", dir=arguments.directory) as directory:
        measurement = Measurement(load, Path(directory))
        for _ in range(arguments.rounds):
            measurement.round()
        costs = measurement.costs()
    output = json.dumps(msgspec.to_builtins(costs), indent=2) if arguments.json else table(costs)
    sys.stdout.write(output + "\n")


if __name__ == "__main__":
    main()
