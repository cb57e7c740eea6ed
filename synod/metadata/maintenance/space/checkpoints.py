"""Selection of the checkpoints of a run that later ones have superseded."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import pairwise
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from synod.metadata.assets.file_tree import to_layer
from synod.metadata.assets.ordering import sort_outputs
from synod.metadata.backend import Backend
from synod.metadata.legacy.guesses import guess_output_orders, guess_restored_outputs
from synod.metadata.model import (
    DETAILS_PROPERTY,
    FILE_TYPE,
    KEEP_BEST_PROPERTY,
    MODEL_TYPE,
    PURGED,
    UNALIGNED_PROPERTY,
    VALIDATED_PROPERTY,
    Artifact,
    Best,
    asset_name_of,
)
from synod.metadata.model.errors import InvalidValue, logger
from synod.metadata.runs.attempts.cut_off import NEXT_STEP_PROPERTY, split_cut_off
from synod.metadata.runs.attempts.records import read_attempts, with_creator
from synod.metadata.runs.scores.intervals import best_neighbours, find_foreign_copies, intervals_of
from synod.metadata.runs.scores.origins import best_measured
from synod.metadata.runs.scores.readings import possible_values
from synod.metadata.runs.scores.stray_values import StrayValues, is_unaligned, read_stray_values
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.file_paths import enclosing_paths
from synod.metadata.storage.keys import EdgeCode

NAMES_SHOWN: Final = 10

_STRAY_WARNING: Final = (
    "run {run}: a version of {model!r} has no {name!r} of its own, and values that were logged after it belong to no "
    "version. A version gets no value from a later attempt or another process. keep_best= spares the one that the best "
    "value follows, but keep= may still purge the best one. Score a version with md.log_metrics(version, ...), or "
    "validate first and pass metrics= to log_model"
)


class Retention(NamedTuple):
    """The arguments of `AsyncMetadata.prune`."""

    keep: int
    pattern: str | None = None
    keep_best: Mapping[str, Best] = {}
    purge_cut_off: bool = False


async def select_pruned(backend: Backend, run: int, retention: Retention, revision: int) -> list[int]:
    """Return what ``prune`` removes. It counts the checkpoints that are cut off apart, for each attempt.

    Raises:
        InvalidValue: as `read_superseded`.
    """
    keep, pattern, keep_best, purge_cut_off = retention
    outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact)
    if keep_best:
        outputs = [output for output in outputs if output.asset]
    if len(outputs) <= (0 if purge_cut_off else keep):
        return []
    current, cut_off = await _read_cut_off(backend, run, outputs, revision)
    ids = await read_superseded(backend, run, current, retention, revision)
    for own in cut_off.values():
        if purge_cut_off:
            # Without a pattern, a file that the run has only once, such as a report, is not known to be a checkpoint.
            repeated = {each.id for series in _series(outputs, pattern) if pattern or series[1:] for each in series}
            ids += [output.id for output in own if output.id in repeated]
        else:
            with suppress(InvalidValue):  # another training, which has not logged the metric, keeps all
                ids += await read_superseded(backend, run, own, retention, revision)
    return ids


async def warn_if_unmatched(backend: Backend, run: int, pattern: str, *, models_only: bool) -> None:
    """Warn if a pattern matches none of a run's files and models, as when it is misspelled."""
    outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, backend.db.newest_revision, Artifact)
    candidates = [each for series in _series(outputs, "*") for each in series if each.asset or not models_only]
    if not _series(candidates, pattern):
        names = sorted({asset_name_of(each) if each.asset else each.name or "" for each in candidates})
        shown = ", ".join(names[:NAMES_SHOWN]) + (", ..." if len(names) > NAMES_SHOWN else "")
        kind = "model" if models_only else "file or model"
        logger.warning("no %s of the run matches the pattern %r (available: %s)", kind, pattern, shown or "none")


async def without_cut_off(backend: Backend, run: int, outputs: list[Artifact], revision: int) -> list[Artifact]:
    """Return the outputs that ``keep=`` counts, given some that the run's last attempt has just added to."""
    starts = {output.position and output.position.attempt_ms for output in outputs if output.state != PURGED}
    if len(starts) < 2:  # they are all the last attempt's
        return outputs
    return (await _read_cut_off(backend, run, outputs, revision))[0]


async def _read_cut_off(
    backend: Backend, run: int, outputs: list[Artifact], revision: int
) -> tuple[list[Artifact], dict[str, list[Artifact]]]:
    """Like `split_cut_off`. A version from MLflow's API stores no step, so it gets the one that readers derive."""
    attempts = with_creator(await read_attempts(backend, run, revision), 0)
    registered = [each for each in outputs if each.asset and each.state != PURGED and DETAILS_PROPERTY in each.custom]
    if registered and len(attempts) > 1:
        steps = {each.id: each.step for each in await VersionMetrics(backend).complete(registered, revision, ())}
        outputs = [replace(each, step=steps.get(each.id, each.step)) for each in outputs]
    ahead = [each for each in outputs if each.state != PURGED and NEXT_STEP_PROPERTY in each.custom]
    if ahead and len(attempts) > 1:  # a process that was killed has left its last notes in the archive
        noted = {each.id: each.custom for each in await VersionMetrics(backend).as_recorded(ahead, revision)}
        outputs = [replace(each, custom=noted.get(each.id, each.custom)) for each in outputs]
    return split_cut_off(outputs, attempts)


async def read_superseded(
    backend: Backend,
    run: int,
    outputs: Sequence[Artifact],
    retention: Retention,
    revision: int,
    *,
    warn: Callable[[str], object] = logger.warning,
    as_saved: bool = False,
) -> list[int]:
    """Like `superseded`, without the best version of each model by each metric of ``keep_best``.

    With ``as_saved``, the best of the versions that were saved with another ``keep_best`` stays too. A training's final
    or periodic save often does not repeat that argument.

    Raises:
        InvalidValue: versions would be purged although none of them has such a metric, as when it is misspelled.
    """
    ids: list[int] = []
    for series in _series(outputs, retention.pattern):
        restored = [] if _has_positions(series) else await guess_restored_outputs(backend.db, series, revision)
        older = _superseded_in(series, retention.keep, retention.pattern, restored)
        keep_best = {**(_merge_saved_keep_best(series) if as_saved else {}), **retention.keep_best}
        if older and keep_best and series[0].asset:
            model = asset_name_of(series[0])
            versions = await VersionMetrics(backend).complete(series, revision, keep_best)
            copies = [each if stored.metrics else stored for stored, each in zip(series, versions, strict=True)]
            # The values of purged versions look stray too, so only the versions after the last of those can tell.
            purged = [int(each.version) for each in outputs if each.state == PURGED and each.asset == series[0].asset]
            expired = {each.id for each in series if each.id in older and int(each.version) > max(purged, default=0)}
            for metric, direction in keep_best.items():
                is_given = metric in retention.keep_best
                # The best of those that name the metric stays, and so the next save finds the metric again.
                ranked = [each for each in versions if is_given or metric in _saved_keep_best(each)]
                if not any(metric in each.metrics for each in ranked):
                    if not is_given:  # the training may have corrected a misspelled name
                        continue
                    raise InvalidValue(
                        f"keep_best= names {metric!r}, but the run has no version of {model!r} with that metric, so "
                        "none was purged"
                    )
                strays = await read_stray_values(backend, run, copies, metric, direction, revision=revision)
                if strays.doubtful & expired and not is_unaligned(ranked[-1], metric):  # or its process has warned
                    warn(_STRAY_WARNING.format(run=run, model=model, name=metric))
                spared = _find_spared(ranked, strays, metric, direction)
                older = [identity for identity in older if identity not in spared]
        ids += older
    return ids


def _saved_keep_best(version: Artifact) -> Mapping[str, Best]:
    saved = version.custom.get(KEEP_BEST_PROPERTY)
    return saved if isinstance(saved, dict) else {}


def _merge_saved_keep_best(versions: Sequence[Artifact]) -> dict[str, Best]:
    """Return each metric that a version was saved with in ``keep_best``, with its newest direction."""
    return {name: direction for each in versions for name, direction in _saved_keep_best(each).items()}


def _find_spared(versions: Sequence[Artifact], strays: StrayValues, name: str, direction: Best) -> set[int | None]:
    """Return the ids of the versions that may be the best by a metric."""
    metrics, properties = [each.metrics for each in versions], [each.custom for each in versions]
    waiting = [each.id in strays.waiting for each in versions]
    candidates = best_candidates(metrics, properties, waiting, name, direction)
    candidates += best_measured(metrics, [each.metric_origins for each in versions], name, direction)
    return {strays.best, *_find_unranked(versions, name), *(versions[index].id for index in candidates)}


def _find_unranked(versions: Sequence[Artifact], name: str) -> set[int]:
    """Return each process's last version if a metric is unaligned. No next version has its value, so it may be best."""
    return {
        version.id
        for version, following in pairwise(versions)
        if (is_unaligned(version, name) or _follows_stray_value(version, name))
        and (version.position and version.position.spool) != (following.position and following.position.spool)
    }


def _follows_stray_value(version: Artifact, name: str) -> bool:
    interval = intervals_of(version.custom).get(name)
    return interval is not None and interval.owner == "unknown"


def best_candidates(
    metrics: Sequence[Mapping[str, float]],
    properties: Sequence[Mapping[str, Any]],
    waiting: Sequence[bool],
    name: str,
    direction: Best,
) -> list[int]:
    """Return the index of the best checkpoint, and those of others that may be the best (`scores.attribution`)."""
    best = best_index(metrics, name, direction)
    validated = [{**own, **each.get(VALIDATED_PROPERTY, {})} for own, each in zip(metrics, properties, strict=True)]
    # A checkpoint that is still waiting for its own value must not displace the best of those that have theirs.
    copies = find_foreign_copies(metrics, properties, name)
    measured = [{} if waiting[index] or index in copies else own for index, own in enumerate(metrics)]
    candidates = {best, best_index(validated, name, direction), best_index(measured, name, direction)}
    for values in possible_values(metrics, properties, name):
        candidates.add(best_index([{} if value is None else {name: value} for value in values], name, direction))
    unaligned = properties[best].get(UNALIGNED_PROPERTY)
    if best > 0 and isinstance(unaligned, list) and name in unaligned:
        candidates.add(best - 1)
    return sorted(candidates | best_neighbours(metrics, properties, name, direction))


def best_index(metrics: Sequence[Mapping[str, float]], name: str, direction: Best) -> int:
    """Return the index of the first checkpoint with the best value of a metric; of the last if none has a number."""
    sign = 1 if direction == "min" else -1
    values = {
        index: sign * each[name] for index, each in enumerate(metrics) if not math.isnan(each.get(name, math.nan))
    }
    return min(values, key=values.__getitem__, default=len(metrics) - 1)


def superseded(outputs: Iterable[Artifact], keep: int, pattern: str | None) -> list[int]:
    """Return the ids of all but the newest ``keep`` of each series among one run's outputs, and its best so far.

    Without a pattern, the files of one name form a series. With one, all files that match form one series, and so do
    the versions of each model that matches. The files of a directory that matches count as one checkpoint, and so do
    the directories that the ranks of an attempt have logged under one name.
    """
    return [identity for series in _series(outputs, pattern) for identity in _superseded_in(series, keep, pattern, ())]


def _superseded_in(series: list[Artifact], keep: int, pattern: str | None, restored: Collection[int]) -> list[int]:
    kept = _last(series, keep, pattern) | _last_shards(series, keep, pattern)
    kept.update([output.id for output in series if output.is_best][-1:])
    if not _has_positions(series):
        for order in guess_output_orders(series, restored):
            kept |= _last(order, keep, pattern)
    return [output.id for output in series if output.id not in kept]


def _has_positions(series: Sequence[Artifact]) -> bool:
    return all(output.position for output in series)


def _series(outputs: Iterable[Artifact], pattern: str | None) -> list[list[Artifact]]:
    """Group outputs into series, each in the order in which it was logged."""
    series: dict[str | int, list[Artifact]] = {}
    for output in sort_outputs(outputs):
        name = output.name or ""
        if output.state == PURGED:
            continue
        if output.type == FILE_TYPE and (pattern is None or fnmatchcase(name, pattern)):
            series.setdefault(pattern or name, []).append(output)
        elif output.type == MODEL_TYPE and output.version and fnmatchcase(asset_name_of(output), pattern or ""):
            series.setdefault(output.asset, []).append(output)
    return list(series.values())


def _last_shards(series: list[Artifact], keep: int, pattern: str | None) -> set[int]:
    """Return each rank's part of the last attempt's last checkpoints, which a slower rank must not supersede."""
    newest = series[-1]
    if pattern is None or newest.asset or newest.position is None or all(each.name == newest.name for each in series):
        return set()
    by_rank: dict[int, list[Artifact]] = {}
    for output in series:
        if output.position and output.position.attempt_ms == newest.position.attempt_ms:
            by_rank.setdefault(output.position.rank, []).append(output)
    counts_directories = newest.uri.endswith("/") or checkpoint_directory(newest.name or "", pattern)
    share = keep if counts_directories else math.ceil(keep / len(by_rank))
    return {identity for own in by_rank.values() for identity in _last(own, share, pattern) if len(by_rank) > 1}


def _last(series: list[Artifact], keep: int, pattern: str | None) -> set[int]:
    """Return the ids of the last checkpoints of a series. In a directory, that is the last copy of each file."""
    checkpoints: dict[object, dict[tuple[str, str], int]] = {}
    copies = Counter[tuple[str, str, str]]()
    attempts: dict[str, str] = {}
    for output in reversed(series):
        name, _, uri, _, attempt, rank, *_ = to_layer(output)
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
