"""The methods of `AsyncMetadata` for a run's attempts and forks."""

from __future__ import annotations

from collections.abc import Iterable

from synod.metadata.backend import Backend
from synod.metadata.metrics.columns import by_step
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import Execution, Point, Ref
from synod.metadata.model.arguments import as_int, as_tuple, id_of
from synod.metadata.model.errors import NotFound
from synod.metadata.model.results import Curve, Curves, ForkSource, RunAttempt
from synod.metadata.objects.params import read_params
from synod.metadata.runs.attempts.detachment import detach
from synod.metadata.runs.attempts.forks import ForkLink, read_forks, read_link
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.attempts.media import read_hidden_media
from synod.metadata.runs.attempts.records import StoredAttempt
from synod.metadata.runs.attempts.selections import read_shared


class AttemptReader:
    """Reads attempts and forks."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db = backend, backend.db

    async def attempts(self, ref: Ref, *, at: int | None = None) -> list[RunAttempt]:
        """Return the attempts of a run, oldest first. A run that was never resumed has one. Raises `NotFound`."""
        return await self._describe(await self._read(ref, at))

    async def attempt_metrics(
        self, ref: Ref, number: int, *, names: Iterable[str] | None = None, at: int | None = None
    ) -> dict[str, list[Point]]:
        """Return the points that one attempt logged, by metric, including those that a resume has hidden.

        Points from `log_metrics` and MLflow's clients count for the attempt that trained their step. The metrics of
        ``machine=True`` belong to no attempt. Raises `NotFound`.
        """
        history = await self._read(ref, at)
        attempt = _select(history, number)
        curves = {name: await history.points_of(attempt.id, name) for name in await _names(history, names)}
        return {name: points for name, points in curves.items() if points}

    async def detach_attempt(self, ref: Ref, number: int) -> Execution:
        """Make an attempt a run of its own, with its name, parameters, outcome, points and media, and return that.

        The new run is a fork if the attempt continued another. The attempt stays listed. Its versions and files
        that a resume has cut off move to the new run, with their numbers and aliases, and the new run then also gets
        the old one's inputs. Where a later attempt has logged its steps again, its points leave the old run's curves.
        A repeated call returns the same run, and completes an interrupted one.

        Raises:
            NotFound: the run has no such attempt.
            WrongState: the attempt is running.
        """
        history = await self._read(ref, None)
        attempt = _select(history, number)
        return await detach(self._backend, history, (await self._describe(history))[history.attempts.index(attempt)])

    async def fork_source(self, ref: Ref, *, at: int | None = None) -> ForkSource | None:
        """Return the run and the step that a fork started from; None for a run that is no fork."""
        link = await self._read_link(id_of(ref), await self._db.at(at))
        return None if link is None else ForkSource(run=link.source, step=link.step)

    async def forks(self, ref: Ref, *, at: int | None = None) -> list[Execution]:
        """Return the runs that were forked from a run, in id order. Raises `NotFound`."""
        backend, revision = self._backend, await self._db.at(at)
        source = await backend.reader.get(ref, at=revision)
        if not isinstance(source, Execution):
            return []
        linked = await read_forks(backend, [source], revision)
        return [run for run in await backend.reader.objects_at(linked, revision) if isinstance(run, Execution)]

    async def shared_metrics(
        self, ref: Ref, *, names: Iterable[str] | None = None, at: int | None = None
    ) -> dict[str, list[Point]]:
        """Return the beginning that a fork shares with its source and that one's sources, by metric.

        It is what they had before the fork's step, even if they were resumed at an earlier one or deleted since.
        """
        revision, wanted = await self._db.at(at), None if names is None else as_tuple(names, "metrics")
        return await read_shared(self._backend, id_of(ref), wanted, revision)

    async def curves(
        self, refs: Iterable[Ref], *, names: Iterable[str] | None = None, shared: bool = False, at: int | None = None
    ) -> Curves:
        """Load all points of several objects' metrics: ``md.curves(runs, names=["loss"]).to_pandas()``.

        With ``shared``, a fork's curves start with the beginning that it shares with its source (`shared_metrics`).
        """
        if not shared:
            return await self._backend.points.curves(refs, names=names, at=at)
        revision, only = await self._db.at(at), None if names is None else as_tuple(names, "metrics")
        curves = []
        for owner in map(id_of, as_tuple(refs, "objects")):
            whole = await read_shared(self._backend, owner, only, revision)
            for own in await self._backend.points.curves([owner], names=only, at=revision):
                whole[own.metric] = sorted([*whole.get(own.metric, ()), *own.points], key=by_step)
            listed = sorted(whole) if only is None else [name for name in only if name in whole]
            curves += [Curve(owner=owner, metric=name, points=tuple(whole[name])) for name in listed]
        return Curves(curves)

    async def _read(self, ref: Ref, at: int | None) -> RunHistory:
        return await RunHistory.read(self._backend, id_of(ref), await self._db.at(at))

    async def _read_link(self, identity: int, revision: int) -> ForkLink | None:
        return await read_link(self._backend, await self._backend.tags.tags(identity, at=revision), revision)

    async def _describe(self, history: RunHistory) -> list[RunAttempt]:
        run = history.run
        run_params = (await read_params(self._db, [run.id], history.revision))[run.id]
        media = await read_hidden_media(self._backend, history)
        described = []
        for number, attempt in enumerate(history.attempts, 1):
            outcome = history.outcome(attempt)
            described.append(
                RunAttempt(
                    number=number,
                    name=outcome.name,
                    state=outcome.state,
                    error=outcome.error,
                    params=run_params if attempt in history.current else history.params(attempt.id),
                    step=attempt.step,
                    first_step=attempt.first_step,
                    time_ms=attempt.time_ms,
                    media={file.name or "": file.uri for file in media[attempt.id]},
                )
            )
        return described


def _select(history: RunHistory, number: int) -> StoredAttempt:
    position = as_int(number, "the number of an attempt") - 1
    if not 0 <= position < len(history.attempts):
        raise NotFound(f"{history.run.label} has no attempt {number}: its attempts are 1 to {len(history.attempts)}")
    return history.attempts[position]


async def _names(history: RunHistory, names: Iterable[str] | None) -> list[str]:
    known = [name for name in await history.names() if not is_system_metric(name)]
    return known if names is None else [name for name in as_tuple(names, "metrics") if name in known]
