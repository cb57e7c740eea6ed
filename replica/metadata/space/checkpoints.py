"""Selection of the checkpoints of a run that later ones have superseded."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from fnmatch import fnmatchcase

import msgspec

from replica.metadata.assets.file_tree import to_layer
from replica.metadata.model import FILE_TYPE, LOGGED_PROPERTY, MODEL_TYPE, PURGED, Artifact, late_attempt
from replica.metadata.objects.file_registry import MANIFEST
from replica.metadata.storage.database import Database
from replica.metadata.storage.file_paths import enclosing_paths


async def read_superseded(
    db: Database, outputs: Sequence[Artifact], keep: int, pattern: str | None, revision: int
) -> list[int]:
    """Like `superseded`, and finds the restored outputs. It reads only if times and commits disagree."""
    restored: set[int] = set()
    for by_time in _series(outputs, pattern):
        series = [output for output in by_time if not late_attempt(output)]
        if series != sorted(series, key=_commit_revision):
            items = await db.fetch_all([db.keys.provenance(output.id) for output in series], revision)
            uids = [None if item is None else msgspec.msgpack.decode(item.value)["uid"] for item in items]
            restored.update(_restored(series, [uid and uid.partition("-")[0].zfill(20) for uid in uids]))
    return superseded(outputs, keep, pattern, restored)


def _restored(by_time: Sequence[Artifact], source_ids: Sequence[str | None]) -> Iterator[int]:
    """Yield the imported outputs that arrived after a newer one.

    Of two imported ones, the ids in the source must agree with the times, or the source's clocks were skewed.
    """
    for at, (output, source_id) in enumerate(zip(by_time, source_ids, strict=True)):
        newer = zip(by_time[at + 1 :], source_ids[at + 1 :], strict=True)
        if (
            source_id
            and _commit_revision(output) == output.created
            and any(
                other.created < output.created and (not other_id or other_id > source_id) for other, other_id in newer
            )
        ):
            yield output.id


def superseded(
    outputs: Iterable[Artifact], keep: int, pattern: str | None, restored: Collection[int] = ()
) -> list[int]:
    """Return the ids of all but the newest ``keep`` of each series among one run's outputs.

    Without a pattern, the files of one name form a series. With one, all files that match form one series, and so do
    the versions of each model that matches. The files of a directory that matches count as one checkpoint, and so do
    the directories that the ranks of an attempt have logged under one name. The commits of the ``restored`` outputs
    say nothing about their age.
    """
    ids: list[int] = []
    for by_time in _series(outputs, pattern):
        # The orders differ if a run was resumed under another clock, or MLflow's client has overwritten a file.
        late = {output.id for output in by_time if late_attempt(output) or output.id in restored}
        commits = iter(sorted((output for output in by_time if output.id not in late), key=_commit_revision))
        by_commit = [output if output.id in late else next(commits) for output in by_time]
        # The backlog of one rank may arrive after another rank's last shards.
        by_logging = sorted(by_time, key=_logged_time)
        kept = {identity for order in (by_time, by_commit, by_logging) for identity in _last(order, keep, pattern)}
        ids += [output.id for output in by_time if output.id not in kept]
    return ids


def _series(outputs: Iterable[Artifact], pattern: str | None) -> list[list[Artifact]]:
    """Group outputs into series, each in the order of its times."""
    series: dict[str | int, list[Artifact]] = {}
    for output in sorted(outputs, key=lambda output: (output.create_time_ms, late_attempt(output), output.created)):
        name = output.name or ""
        if output.state == PURGED:
            continue
        if output.type == FILE_TYPE and (pattern is None or fnmatchcase(name, pattern)):
            series.setdefault(pattern or name, []).append(output)
        elif output.type == MODEL_TYPE and output.version and fnmatchcase(name.rpartition("@")[0], pattern or ""):
            series.setdefault(output.asset, []).append(output)
    return list(series.values())


def _commit_revision(output: Artifact) -> int:
    """Only the record of an upload is rewritten for new bytes. Others change too when an upload enters their files."""
    return output.created if output.asset or MANIFEST in output.custom else output.revision


def _logged_time(output: Artifact) -> float:
    logged = output.custom.get(LOGGED_PROPERTY)
    return logged if isinstance(logged, float) else output.create_time_ms / 1000


def _last(series: list[Artifact], keep: int, pattern: str | None) -> set[int]:
    """Return the ids of the last checkpoints of a series. In a directory, that is the last copy of each file."""
    checkpoints: dict[object, dict[tuple[str, str], int]] = {}
    copies = Counter[tuple[str, str, str]]()
    attempts: dict[str, str] = {}
    for output in reversed(series):
        name, _, uri, _, attempt, rank = to_layer(output)
        checkpoint: object = checkpoint_directory(name, pattern) if pattern and not output.asset else ""
        if not checkpoint and uri.endswith("/") and not output.asset:
            age = copies[name, attempt, rank]
            copies[name, attempt, rank] += 1
            is_latest = attempts.setdefault(name, attempt) == attempt and not age
            checkpoint = name if is_latest else (name, attempt, age)
        checkpoints.setdefault(checkpoint or output.id, {}).setdefault((name, rank), output.id)
    return {identity for files in list(checkpoints.values())[:keep] for identity in files.values()}


def checkpoint_directory(name: str, pattern: str) -> str:
    """Return the topmost directory of a name that a wildcard selects, as ``step-*`` and ``step-*/*.pt`` do."""
    globs = [glob for glob in enclosing_paths(pattern) if glob == pattern or "*" in glob.replace("[*]", "")]
    return next((path for path in enclosing_paths(name)[1:-1] if any(fnmatchcase(path, glob) for glob in globs)), "")
