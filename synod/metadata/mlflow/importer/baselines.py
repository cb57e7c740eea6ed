"""Three-way merge of a repeated import: a change in MLflow is applied unless the same field was also changed here.

An entity's *baseline* has a hash of each field as the last import read it, and says from which source. It is written
after the entity. The values that an import is about to write are logged before, so that those of an interrupted import
are not mistaken for changes made here.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from typing import Any, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from synod.metadata.mlflow.importer.copies.marks import ExportRecord, hash_value
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint
from synod.metadata.storage.keys import Keys

Fields: TypeAlias = Mapping[str, Any]
"""The values that MLflow can change, by name, such as ``status`` or ``tags.KEY``. None stands for an absent one."""

NAMESPACE: Final = "mlflow baseline"
FILES_MAX: Final = 10_000


class Baseline(msgspec.Struct, frozen=True, array_like=True):
    """What the last import read of one entity. It may only gain fields with defaults."""

    identity: str
    database: bytes = b""
    """A hash of the source's oldest experiment, which its copies share."""
    address: bytes = b""
    """A hash of the source's path, or of its host and name."""
    content: bytes = b""
    """A hash of all the entity's rows, if all are imported."""
    fields: dict[bytes, bytes] = {}
    pending: frozenset[bytes] = frozenset()
    files: frozenset[bytes] = frozenset()
    """`hash_file` of up to `FILES_MAX` files that imports have copied. Release 0.9.0 records none."""
    export_serial: int = 0
    """The `ExportRecord.serial` that `fields` reflects."""
    added: frozenset[bytes] = frozenset()
    """Of a run's copy: the hashes of up to `FILES_MAX` names of metrics and files that imports have read."""

    def has(self, name: str, value: object) -> bool:
        """Return True if an import has given a field this value."""
        return (
            self.fields.get(hash_value(name), b"") == hash_value(value)
            or hash_value(name) + hash_value(value) in self.pending
        )


def baseline_key(keys: Keys, table: str, identity: object) -> bytes:
    """Return the key of the baseline of an entity of one of MLflow's tables."""
    return keys.origin(NAMESPACE, f"{table}:{fingerprint(str(identity)).decode()}")


def hash_file(name: str | None, digest: str | None) -> bytes:
    """Return a file's entry in `Baseline.files`."""
    return hash_value((name, digest))


def hash_experiment(creation_time: int, experiment_id: str) -> bytes:
    """Return the `Baseline.database` of a source whose oldest experiment this is."""
    return fingerprint((creation_time, experiment_id))


class Baselines:
    """The baselines of the source at an ``address``."""

    def __init__(self, job: ImportJob, address: str) -> None:
        self._job = job
        created = [(row["creation_time"], str(row["experiment_id"])) for row in job.source.scan("experiments")]
        experiments = [hash_experiment(*each) for each in sorted(each for each in created if each[0])]
        self._experiments = frozenset(experiments)
        self._source = Baseline("", experiments[0] if experiments else b"", fingerprint(address))

    async def load(self, table: str, identity: object) -> Merge:
        """Return the merge of an entity of one of MLflow's tables."""
        key = baseline_key(self._job.keys, table, identity)
        value = await self._job.read(key)
        stored = Baseline(str(identity)) if value is None else msgspec.msgpack.decode(value, type=Baseline)
        return Merge(self._job, key, stored, self._source)

    async def imported(self, table: str) -> AsyncIterator[Merge]:
        """Yield the entities that came from this source or a copy of it; none if the source lacks their table."""
        job = self._job
        if table in job.source.tables:
            prefix = job.keys.origin(NAMESPACE, f"{table}:")
            async for page in job.backend.db.scan_prefix(prefix, await job.metadata.revision()):
                for item in page:
                    if (stored := msgspec.msgpack.decode(item.value, type=Baseline)).database in self._experiments:
                        yield Merge(job, item.key, stored, self._source)


class Merge:
    """The import of one entity: call `begin`, apply its changes, then `commit`."""

    def __init__(self, job: ImportJob, key: bytes, stored: Baseline, source: Baseline) -> None:
        self._job, self._key, self._stored, self._source = job, key, stored, source
        self._fields = stored.fields
        self.identity, self.content = stored.identity, stored.content
        self.is_first = not stored.address
        self._serial, self._added, self._has_base = stored.export_serial, stored.added, True

    def rebase(self, record: ExportRecord, *, is_copy: bool = False) -> None:
        """Take what exports have written since the last import for the baseline, so that it is no change of MLflow's.

        A copy without a record has no baseline at its first import. A tag that only MLflow has may then be one that was
        deleted here, so every difference is a conflict.
        """
        newer = {name: entry.value for name, entry in record.entries.items() if entry.serial > self._serial}
        self._fields, self._serial = self._fields | newer, record.serial
        self._has_base = record.exists or not (is_copy and self.is_first)

    def is_behind(self, record: ExportRecord) -> bool:
        """Return True if an export has written to the entity since its last import."""
        return record.serial > self._serial

    def has_added(self, field: str) -> bool:
        """Return True if an import has noted a field with `note_added`."""
        return hash_value(field) in self._added

    def note_added(self, fields: Iterable[str]) -> None:
        """Note fields for `commit` that are imported only once."""
        self._added = frozenset(sorted(self._added.union(map(hash_value, fields)))[:FILES_MAX])

    async def adopt(self, key: bytes, content: bytes, theirs: Fields) -> None:
        """Take ``theirs`` for the baseline if release 0.3, which kept only a hash at ``key``, has imported them."""
        if self.is_first and await self._job.read(key) == content:
            self._fields, self.content = _hash_fields(theirs), content

    def reset(self) -> None:
        """Drop the baseline of an entity that is not in the store, so that all its fields are written."""
        self._fields = {}

    async def begin(self, label: str, ours: Fields, theirs: Fields, skipped: Collection[str] = ()) -> dict[str, Any]:
        """Return the fields to write, and report those that both sides have changed.

        The ``skipped`` fields cannot take the source's value, and keep their baseline. If ours became the baseline,
        a change made here would be forgotten, and the source's next change would overwrite it.
        """
        kept = {key: self._fields[key] for key in map(hash_value, skipped) if key in self._fields}
        ours = {name: value for name, value in ours.items() if name not in skipped}
        theirs = {name: value for name, value in theirs.items() if name not in skipped}
        changes, conflicts = {}, []
        for name in {**theirs, **ours}:
            key, here, there = hash_value(name), hash_value(ours.get(name)), hash_value(theirs.get(name))
            base = self._fields.get(key, b"")
            if self._has_base and here != there and (here == base or key + here in self._stored.pending):
                changes[name] = theirs.get(name)
            elif there not in {here, base}:
                conflicts.append(name)
        if conflicts:
            self._job.conflict(f"{label} keeps its own values of: {', '.join(conflicts)}")
        if changes:
            await self.log(changes)
        self._fields = _hash_fields(theirs) | kept
        return changes

    async def log(self, changes: Fields) -> None:
        """Record values that are about to be written."""
        await self._log(changes, database=self._source.database, address=self._source.address)

    def is_outdated(self, name: str, ours: object, theirs: object) -> bool:
        """Return True if a field still has the value of the baseline here, but not in the source."""
        return ours != theirs and self._fields.get(hash_value(name)) == hash_value(ours)

    async def write_tags(self, identity: int, ours: Fields, changes: Fields) -> None:
        """Apply and count the changes of an object's tags."""
        tags = select("tags", changes)
        await self._job.write_tags(identity, tags)
        for key, value in tags.items():
            self._job.count_change("tags", ours.get(f"tags.{key}"), value)

    async def commit(self, content: bytes = b"", files: Iterable[bytes] = ()) -> None:
        """Record the new baseline, and the hashes of the files that were copied."""
        copied = frozenset(sorted(self._stored.files.union(files))[:FILES_MAX])
        await self._write(
            replace(
                self._source,
                identity=self.identity,
                content=content,
                fields=self._fields,
                files=copied,
                export_serial=self._serial,
                added=self._added,
            )
        )

    def is_changed(self, ours: Fields) -> bool:
        """Return True if a field has a value here that no import gave it."""
        return any(
            self._fields.get(key) != value and key + value not in self._stored.pending
            for key, value in _hash_fields(ours).items()
        )

    def may_remove(self, label: str, *, changed: bool) -> bool:
        """Return True if an entity that the source lacks may be deleted here; otherwise report why not."""
        if self._stored.address != self._source.address:
            reason = "it was imported from another copy of the source"
        elif self._job.source.has_gaps:
            reason = "parts of the source cannot be read"
        elif changed:
            reason = "it was changed here"
        else:
            return True
        self._job.conflict(f"{label} is not in the source, and stays because {reason}")
        return False

    async def retire(self, changes: Fields) -> None:
        """Record the changes that soft-deleted the entity, so that they are undone if it reappears."""
        await self._log(changes, database=b"")

    async def forget(self) -> None:
        """Delete the baseline."""
        await self._job.forget(self._key)

    async def _log(self, changes: Fields, **source: bytes) -> None:
        pending = self._stored.pending | {hash_value(name) + hash_value(value) for name, value in changes.items()}
        await self._write(replace(self._stored, content=b"", fields=self._fields, pending=pending, **source))

    async def _write(self, baseline: Baseline) -> None:
        if baseline != self._stored:
            await self._job.record(self._key, msgspec.msgpack.encode(baseline))
            self._stored = baseline


def prefixed(group: str, values: Fields) -> dict[str, Any]:
    """Return the entries of a group, such as ``tags``, as fields."""
    return {f"{group}.{key}": value for key, value in values.items()}


def select(group: str, fields: Fields) -> dict[str, Any]:
    """Return the entries of a group: the inverse of `prefixed`."""
    return {name[len(group) + 1 :]: value for name, value in fields.items() if name.startswith(f"{group}.")}


def _hash_fields(fields: Fields) -> dict[bytes, bytes]:
    return {hash_value(name): hash_value(value) for name, value in fields.items() if value is not None}
