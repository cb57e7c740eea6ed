"""Selection of the checkpoints of a run that later ones have superseded."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from fnmatch import fnmatchcase

from replica.metadata.assets.file_tree import to_layer
from replica.metadata.model import FILE_TYPE, LOGGED_PROPERTY, MODEL_TYPE, PURGED, Artifact, late_attempt
from replica.metadata.objects.file_registry import MANIFEST
from replica.metadata.storage.file_paths import enclosing_paths


def superseded(outputs: Iterable[Artifact], keep: int, pattern: str | None) -> list[int]:
    """Return the ids of all but the newest ``keep`` of each series among one run's outputs.

    Without a pattern, the files of one name form a series. With one, all files that match form one series, and so do
    the versions of each model that matches. The files of a directory that matches count as one checkpoint, and so do
    the directories that the ranks of an attempt have logged under one name.
    """
    series: dict[str | int, list[Artifact]] = {}
    for output in sorted(outputs, key=lambda output: (output.create_time_ms, late_attempt(output), output.created)):
        name = output.name or ""
        if output.state == PURGED:
            continue
        if output.type == FILE_TYPE and (pattern is None or fnmatchcase(name, pattern)):
            series.setdefault(pattern or name, []).append(output)
        elif output.type == MODEL_TYPE and output.version and fnmatchcase(name.rpartition("@")[0], pattern or ""):
            series.setdefault(output.asset, []).append(output)
    ids: list[int] = []
    for by_time in series.values():
        # The orders differ if a run was resumed under another clock, or MLflow's client has overwritten a file.
        in_order = [output for output in by_time if not late_attempt(output)]
        commits = iter(sorted(in_order, key=_commit_revision))
        by_commit = [output if late_attempt(output) else next(commits) for output in by_time]
        # The backlog of one rank may arrive after another rank's last shards.
        by_logging = sorted(by_time, key=_logged_time)
        kept = {identity for order in (by_time, by_commit, by_logging) for identity in _last(order, keep, pattern)}
        ids += [output.id for output in by_time if output.id not in kept]
    return ids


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
