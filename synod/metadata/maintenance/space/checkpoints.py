"""Selection of the checkpoints of a run that later ones have superseded."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from msgspec.structs import replace

from synod.metadata.assets.file_tree import to_layer
from synod.metadata.assets.ordering import sort_outputs
from synod.metadata.backend import Backend
from synod.metadata.legacy.guesses import guess_output_orders, guess_restored_outputs
from synod.metadata.legacy.stray_values import read_stray_values
from synod.metadata.model import DETAILS_PROPERTY, FILE_TYPE, MODEL_TYPE, PURGED, Artifact, Best, asset_name_of
from synod.metadata.model.errors import InvalidValue, logger
from synod.metadata.runs.attempts.cut_off import NEXT_STEP_PROPERTY, is_cut_off, split_cut_off
from synod.metadata.runs.attempts.records import StoredAttempt, read_attempts, with_creator
from synod.metadata.runs.scores.ordering import describe_scoring
from synod.metadata.runs.scores.retention import awaits_score, find_best, saved_keep_best
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.file_paths import enclosing_paths
from synod.metadata.storage.keys import EdgeCode

NAMES_SHOWN: Final = 10


class Retention(NamedTuple):
    """The arguments of `AsyncMetadata.prune`."""

    keep: int
    pattern: str | None = None
    keep_best: Mapping[str, Best] = {}
    purge_cut_off: bool = False
    ranks_all: bool = False
    """``keep_best`` is for all versions, as if each had been saved with it, and not only for the newest one."""


async def select_pruned(backend: Backend, run: int, retention: Retention, revision: int) -> list[int]:
    """Return what ``prune`` removes. It counts the checkpoints that are cut off apart, for each attempt.

    Raises:
        InvalidValue: as `read_superseded`.
    """
    keep, pattern, keep_best, purge_cut_off, _ = retention
    outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact)
    if keep_best:
        outputs = [output for output in outputs if output.asset]
    if len(outputs) <= (0 if purge_cut_off else keep):
        return []
    outputs, attempts = await _read_places(backend, run, outputs, revision)
    current, cut_off = split_cut_off(outputs, attempts, or_doubtful=True)
    ids = await read_superseded(backend, run, current, retention, revision)
    for own in cut_off.values():
        if purge_cut_off:
            # Without a pattern, a file that the run has only once, such as a report, is not known to be a checkpoint.
            repeated = {each.id for series in _series(outputs, pattern) if pattern or series[1:] for each in series}
            ids += [output.id for output in own if output.id in repeated and is_cut_off(output, attempts)]
        kept = split_cut_off(own, attempts)[0] if purge_cut_off else own
        with suppress(InvalidValue):  # another training, which has not logged the metric, keeps all
            ids += await read_superseded(backend, run, kept, retention, revision)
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
    return split_cut_off(*await _read_places(backend, run, outputs, revision), or_doubtful=True)[0]


async def _read_places(
    backend: Backend, run: int, outputs: list[Artifact], revision: int
) -> tuple[list[Artifact], list[StoredAttempt]]:
    """Return the arguments of `split_cut_off`. A version from MLflow's API gets the step that readers derive."""
    attempts = with_creator(await read_attempts(backend, run, revision), 0)
    registered = [each for each in outputs if each.asset and each.state != PURGED and DETAILS_PROPERTY in each.custom]
    if registered and len(attempts) > 1:
        steps = {each.id: each.step for each in await VersionMetrics(backend).complete(registered, revision, ())}
        outputs = [replace(each, step=steps.get(each.id, each.step)) for each in outputs]
    ahead = [each for each in outputs if each.state != PURGED and NEXT_STEP_PROPERTY in each.custom]
    if ahead and len(attempts) > 1:  # a process that was killed has left its last notes in the archive
        noted = {each.id: each.custom for each in await VersionMetrics(backend).as_recorded(ahead, revision)}
        outputs = [replace(each, custom=noted.get(each.id, each.custom)) for each in outputs]
    return outputs, attempts


async def read_superseded(
    backend: Backend,
    run: int,
    outputs: Sequence[Artifact],
    retention: Retention,
    revision: int,
    *,
    warn: Callable[[str], object] = logger.warning,
) -> list[int]:
    """Like `superseded`, without the versions that may be the best of their model by a metric of ``keep_best``.

    The ``keep_best`` that earlier versions were saved with counts too. A training's final or periodic save often does
    not repeat that argument, and ``prune`` and ``gc`` need not know it.

    Raises:
        InvalidValue: versions would be purged although none of them has such a metric, as when it is misspelled.
    """
    ids: list[int] = []
    for series in _series(outputs, retention.pattern):
        restored = [] if _has_positions(series) else await guess_restored_outputs(backend.db, series, revision)
        older = _superseded_in(series, retention.keep, retention.pattern, restored)
        saved = {name: direction for each in series for name, direction in saved_keep_best(each).items()}
        keep_best = {**saved, **retention.keep_best}
        if older and keep_best and series[0].asset:
            versions = await VersionMetrics(backend).for_retention(series, revision, keep_best)
            copies = [each if stored.metrics else stored for stored, each in zip(series, versions, strict=True)]
            spared: set[int] = set()
            for metric, direction in keep_best.items():
                ranked, unscored = _select_ranked(versions, older, metric, retention)
                if unscored:
                    warn(
                        f"run {run}: versions of {asset_name_of(series[0])!r} are kept beyond keep= until they have a "
                        f"{metric!r}, because each may be the best. {describe_scoring(metric)}"
                    )
                spared |= unscored
                if any(metric in each.metrics for each in ranked):
                    strays = await read_stray_values(backend.series, run, copies, metric, direction, revision=revision)
                    spared |= find_best(ranked, metric, direction, strays)
            older = [identity for identity in older if identity not in spared]
        ids += older
    return ids


def _select_ranked(
    versions: Sequence[Artifact], older: Collection[int], metric: str, retention: Retention
) -> tuple[list[Artifact], set[int]]:
    """Return the versions that compete by a metric, and the ids of the older ones that still await its value."""
    is_given, expired = metric in retention.keep_best, set(older)
    # The best of those that name the metric stays, and so the next save finds the metric again.
    naming = [each for each in versions if metric in saved_keep_best(each)]
    ranked = list(versions) if is_given else naming
    unscored = {each.id for each in (ranked if retention.ranks_all else naming) if awaits_score(each, metric)} & expired
    # A metric that only earlier saves name may be a misspelling, which the training has corrected since.
    if is_given and not any(metric in each.metrics for each in ranked) and (retention.ranks_all or unscored != expired):
        raise InvalidValue(
            f"keep_best= names {metric!r}, but the run has no version of {asset_name_of(versions[0])!r} with that "
            f"metric, so none was purged. {describe_scoring(metric)}"
        )
    return ranked, unscored


def superseded(outputs: Iterable[Artifact], keep: int, pattern: str | None) -> list[int]:
    """Return the ids of all but the newest ``keep`` of each series among one run's outputs, and its best so far.

    Without a pattern, the files of one name form a series. With one, all files that match form one series, and so do
    the versions of each model that matches. The files of a directory that matches count as one checkpoint, and so do
    the directories that the ranks of an attempt have logged under one name.
    """
    return [identity for series in _series(outputs, pattern) for identity in _superseded_in(series, keep, pattern, ())]


def _superseded_in(series: list[Artifact], keep: int, pattern: str | None, restored: Collection[int]) -> list[int]:
    kept = _last(series, keep, pattern) | _last_shards(series, keep, pattern) | _last_spooled(series, keep, pattern)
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


def _last_spooled(series: list[Artifact], keep: int, pattern: str | None) -> set[int]:
    """Return the outputs that would be kept if their process were the last of its attempt.

    The outputs that the processes of one attempt have left in their spools sort by time (`assets.ordering`), and their
    hosts' clocks may disagree. Only the order within one spool, and that of attempts, is certain.
    """
    places = {each.id: each.position for each in series if each.position}
    kept: set[int] = set()
    for attempt_ms in {place.attempt_ms for place in places.values() if place.is_late}:
        spools = {identity: place.spool for identity, place in places.items() if place.attempt_ms == attempt_ms}
        distinct = set(spools.values())
        for spool in distinct if len(distinct) > 1 else ():
            comparable = [each for each in series if spools.get(each.id, spool) == spool]
            kept |= spools.keys() & (_last(comparable, keep, pattern) | _last_shards(comparable, keep, pattern))
    return kept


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
