"""Creates a large cluster cheaply: logs a few real runs, and writes copies of their keys into the replicas' state.

A copy has its own ids, file and parameter ``seed``. Its other values, its times and its revisions are the template's.
"""

from __future__ import annotations

import heapq
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, islice
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from bench.micro.harness import TIMEOUT_S, running_cluster
from bench.micro.micro_metadata.scale import log
from bench.micro.micro_metadata.stored_runs import WIDE_METRICS, WIDE_PARAMS
from deploy import Cluster
from replica.client import KeyValue, connect
from replica.driver.manifest import SnapshotManifest
from replica.kv.long_keys import LongKeyStore
from replica.kv.machine import StateMachine
from replica.kv.restore import restore
from replica.kv.store import Store
from replica.storage.recovery import format_storage
from replica.storage.snapshots.store import SnapshotStore
from replica.system.children import python_command
from synod.metadata import Metadata
from synod.metadata.api.fluent import start_run
from synod.metadata.model import Artifact, Context
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.file_paths import hash_path, parse_path, to_location
from synod.metadata.storage.keys import Keys, hexadecimal, leading_id, trailing_id

PREFIX: Final = "md/"
EXPERIMENTS: Final = 10
TEMPLATES: Final = 50
STEPS: Final = 10
"""The points of each curve."""

_INDEX_STEPS_PER_COMMIT: Final = 1000

_KEYS: Final = Keys(PREFIX)
_BY_KEY: Final = attrgetter("key")


def experiment_name(number: int) -> str:
    return f"project-{number % EXPERIMENTS}"


def train(seed: int, **options: Any) -> Iterator[None]:
    """Log a run as wide as those of Hugging Face's Trainer, and yield after each step has been stored."""
    rng, settings = random.Random(seed), (0, 1.0, True, False, None, "linear", "./output", 5e-05)
    params = {f"training_argument_{number}": settings[number % len(settings)] for number in range(WIDE_PARAMS - 1)}
    with (
        tempfile.TemporaryDirectory() as directory,
        start_run(experiment=experiment_name(seed), params=params | {"seed": seed}, **options) as run,
    ):
        for step in range(STEPS):
            run.log_metrics({name: rng.random() for name in WIDE_METRICS}, step)
            run.flush()
            yield
        file = Path(directory, "weights.bin")
        file.write_bytes(rng.randbytes(1000))
        run.log_artifact(file)
        run.flush()
    if run.pending:
        raise TimeoutError(f"the end of run {run.id} has not reached the store")


class RunCopier:
    """Multiplies the runs in the ``items`` of a store. Copy 0 is the original."""

    def __init__(self, items: Sequence[KeyValue], copies: int) -> None:
        self._items = items
        self._serials = next(int(item.value) for item in items if item.key == _KEYS.serials)
        objects = [decode_object(item) for item in items if item.key.startswith(_KEYS.objects)]
        self._objects = [obj for obj in objects if not isinstance(obj, Context)]
        self._substitutions = [self._substitutions_of(copy) for copy in range(copies)]
        self._identifier = re.compile(b"(%b)" % b"|".join(map(re.escape, self._substitutions[0])))

    def _substitutions_of(self, copy: int) -> dict[bytes, bytes]:
        """Map each spelling of an identifier to that in a copy. Within strings, the length stays the same."""
        substitutions = {}
        for obj in self._objects:
            identity, name = obj.id + copy * self._serials, obj.external_id or ""
            new_name = name[:-32] + hash_path(f"{name} {copy}").decode() if copy else name
            substitutions[name.encode()] = new_name.encode()
            substitutions[hexadecimal(obj.id)] = hexadecimal(identity)
            substitutions[b"%d" % obj.id] = b"%d" % identity
            substitutions[msgspec.msgpack.encode(obj.id)] = msgspec.msgpack.encode(identity)
            if isinstance(obj, Artifact) and (path := parse_path(obj.uri)):
                substitutions[path.group] = path._replace(name=new_name).group
        for seed in range(TEMPLATES):
            new_seed = seed + copy * TEMPLATES
            substitutions[msgspec.msgpack.encode(("seed", seed))] = msgspec.msgpack.encode(("seed", new_seed))
        return substitutions

    def _substitute(self, parts: list[bytes], copy: int) -> bytes:
        """Join bytes that were split at their identifiers."""
        if len(parts) == 1:
            return parts[0]
        return b"".join(map(self._substitutions[copy].get, parts, parts))

    def copy_files(self) -> None:
        """Write the files of all copies."""
        for original in (to_location(obj.uri) for obj in self._objects if isinstance(obj, Artifact)):
            parts = self._identifier.split(original.encode())
            for copy in range(1, len(self._substitutions)):
                target = Path(self._substitute(parts, copy).decode())
                target.parent.mkdir(parents=True)
                shutil.copyfile(original, target)

    def items(self) -> Iterator[KeyValue]:
        """Yield the keys of all copies, ascending."""
        for family, items in groupby(self._items, lambda item: _KEYS.family(item.key)):
            if family == _KEYS.serials:
                yield replace(next(items), value=b"%d" % (self._serials * len(self._substitutions)))
            else:
                yield from self._copy_family(family, items)

    def _copy_family(self, family: bytes, items: Iterable[KeyValue]) -> Iterable[KeyValue]:
        shared, templates = [], []
        for item in items:
            key_parts, value_parts = self._identifier.split(item.key), self._identifier.split(item.value)
            if len(key_parts) == len(value_parts) == 1:
                shared.append(item)
            else:
                templates.append((item, key_parts, value_parts))

        def generate(copy: int) -> Iterator[KeyValue]:
            for item, key_parts, value_parts in templates:
                key = self._substitute(key_parts, copy)
                if family == _KEYS.audit:
                    key = _KEYS.audit_record(leading_id(family, key), trailing_id(key) ^ copy)
                yield replace(item, key=key, value=self._substitute(value_parts, copy))

        merged = heapq.merge(shared, *map(generate, range(len(self._substitutions))), key=_BY_KEY)
        if family in {_KEYS.params, _KEYS.columns, _KEYS.summaries, _KEYS.values}:
            return merged  # these are too large to sort, and new ids keep their order
        return sorted(merged, key=_BY_KEY)


def create_filled_cluster(directory: Path, artifacts: Path, runs: int, replicas: int) -> None:
    """Create a stopped cluster with at least this many finished runs."""
    with running_cluster(directory, replicas=replicas) as cluster:
        endpoints = ",".join(cluster.endpoints)
        # A process keeps the session of its runs, whose id the formatted replicas would give to another client.
        subprocess.run(python_command("-m", __name__, endpoints, str(artifacts)), check=True)
        with connect(endpoints, timeout_s=TIMEOUT_S) as store:
            Metadata(store).gc(artifacts=artifacts)  # merges the points
            items = [item for item in store.range(prefix=PREFIX) if not item.lease]
            revision = Metadata(store).revision()
    log(f"logged {TEMPLATES} runs; copying them")
    copier = RunCopier(items, -(-runs // TEMPLATES))
    copier.copy_files()
    _format_replicas(Cluster.open(directory), copier.items(), revision)


def _format_replicas(cluster: Cluster, items: Iterable[KeyValue], revision: int) -> None:
    """Replace the data of all replicas. The cluster keeps its identity, and so the store keeps its files."""

    def fill(store: Store) -> None:
        left = iter(items)
        count = restore(LongKeyStore(store), revision=revision, pages=iter(lambda: list(islice(left, 256)), []))
        log(f"wrote {count:,} keys; indexing them")
        machine = StateMachine(LongKeyStore(store))
        for step, _ in enumerate(machine.history.index.build()):
            if step % _INDEX_STEPS_PER_COMMIT == 0:
                store.commit()
        machine.checkpoint()

    first, *others = cluster.configurations()
    for config in (first, *others):
        shutil.rmtree(config.data)
    manifest = SnapshotManifest(configuration=first.initial_configuration())
    format_storage(Path(first.data), cluster=first.cluster, replica=first.replica, manifest=manifest, fill=fill)
    snapshots = SnapshotStore(Path(first.data, "snapshots"), first.cluster)
    (name,) = snapshots.names()
    manifest = replace(manifest, snapshot=name)
    for config in others:
        format_storage(Path(config.data), cluster=config.cluster, replica=config.replica, manifest=manifest)
        shutil.copytree(snapshots.path, Path(config.data, "snapshots"), dirs_exist_ok=True)


def _log_templates(endpoints: str, artifacts: str) -> None:
    for seed in range(TEMPLATES):
        for _ in train(seed, endpoints=endpoints, artifacts=artifacts):
            pass


if __name__ == "__main__":
    _log_templates(*sys.argv[1:])
