"""The part of a source that an import or a restore is limited to.

| Selected | Comes with |
| --- | --- |
| a run | its belongings, other outputs, experiments and other contexts, and MLflow's records of its data sets |
| an experiment | its runs, other members, child contexts and traces |
| a model or another asset | all its versions |
| a version | its model's description and tags, its logged model, and what it was derived from |

Other neighbours, such as a run's inputs, are linked if the store has them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from synod.metadata.model import (
    DATASET_REFERENCE_TYPE,
    EXPERIMENT,
    LOGGED_MODEL_TYPE,
    REGISTERED_MODEL_TYPE,
    SERIAL_BITS,
)
from synod.metadata.model.arguments import as_tuple
from synod.metadata.model.errors import InvalidValue, NotFound
from synod.metadata.model.identifiers import EXPERIMENT_PREFIX
from synod.metadata.runs.lifecycle.belongings import logged_model_uris, run_of_logged_model, run_of_trace
from synod.metadata.transfer.plan import mlflow_run_id
from synod.metadata.transfer.records import ObjectRecord, TraceRecord
from synod.metadata.transfer.staging import StagedRecords

Names = str | int | Iterable[str | int]
"""One or several names, or ids in the source."""


class Selection(NamedTuple):
    """What the caller has named. If that is nothing, everything is selected."""

    runs: tuple[str, ...] = ()
    experiments: tuple[str, ...] = ()
    models: tuple[str, ...] = ()

    @classmethod
    def of(cls, runs: Names, experiments: Names, models: Names) -> Selection:
        """Validate the arguments of a public call."""
        return cls(_texts(runs, "runs"), _texts(experiments, "experiments"), _texts(models, "models"))


EVERYTHING: Final = Selection()


class Scope(NamedTuple):
    """The ids of the records that a selection covers."""

    objects: set[str]
    whole_contexts: set[str]
    """The contexts that come with all that they hold."""
    neighbours: set[str]
    """Other objects that have an edge to a selected one."""
    traces: set[str]
    """The traces of the selected runs."""


def resolve(selection: Selection, source: StagedRecords) -> Scope | None:
    """Return the scope of a selection, or None for everything.

    Raises:
        NotFound: a name is not in the source.
        InvalidValue: several runs have a name.
    """
    if not any(selection):
        return None
    runs: dict[str, list[str]] = {name: [] for name in selection.runs}
    numbered: dict[str, list[str]] = {name: [] for name in selection.runs}
    experiments: dict[str, list[str]] = {name: [] for name in selection.experiments}
    models: dict[str, list[str]] = {name: [] for name in selection.models}
    assets, model_contexts, references = {}, {}, set()
    for record in source.read(ObjectRecord):
        if record.kind == "execution":
            _note(runs, record, record.id, record.name, f"{record.type}:{record.name}", mlflow_run_id(record))
            _note(numbered, record, _number_of(record))
        elif record.type == EXPERIMENT:
            _note(
                experiments, record, record.id, record.name, (record.external_id or "").removeprefix(EXPERIMENT_PREFIX)
            )
        elif record.type == REGISTERED_MODEL_TYPE:
            model_contexts[record.name] = record.id
            _note(models, record, record.name)
        elif record.asset:
            assets[record.id] = record.asset
            _note(models, record, record.asset)
        elif record.type == DATASET_REFERENCE_TYPE:
            references.add(record.id)
    runs = {name: ids or numbered[name] for name, ids in runs.items()}  # a run may be called "#7"
    for what, matches in (("run", runs), ("experiment", experiments), ("model", models)):
        _check_matches(what, matches)
    parts, needs = _read_dependencies(source, references)
    for version, asset in assets.items():
        if asset in model_contexts:
            needs[version].append(model_contexts[asset])
    for owner, model in _find_logged_models(source):
        needs[owner].append(model)
    whole = _reachable((ids[0] for ids in experiments.values()), parts)
    objects = _reachable([*whole, *(each for ids in (*runs.values(), *models.values()) for each in ids)], needs)
    traces = _find_traces(source, objects)
    objects.update(traces.values())
    return Scope(objects, whole, _read_neighbours(source, objects), set(traces))


def _find_logged_models(source: StagedRecords) -> Iterator[tuple[str, str]]:
    """Yield the ids of a run or a version, and of a logged model that belongs to it even without an edge."""
    by_run: dict[str, list[str]] = defaultdict(list)
    by_uri = {}
    for record in source.read(ObjectRecord):
        if record.type == LOGGED_MODEL_TYPE:
            by_run[run_of_logged_model(record.custom)].append(record.id)
            by_uri[record.uri.rstrip("/")] = record.id
    for record in source.read(ObjectRecord) if by_uri else ():
        if record.kind == "execution" and (run_id := mlflow_run_id(record)):
            yield from ((record.id, model) for model in by_run[run_id])
        elif record.asset:
            uris = logged_model_uris(record.uri, record.custom)
            yield from ((record.id, by_uri[uri]) for uri in uris if uri in by_uri)


def _find_traces(source: StagedRecords, objects: set[str]) -> dict[str, str]:
    """Return the experiment of each trace that belongs to a run among the objects."""
    runs = {
        mlflow_run_id(each) for each in source.read(ObjectRecord) if each.kind == "execution" and each.id in objects
    }
    found = {}
    for trace in source.read(TraceRecord):
        metadata = trace.info.get("metadata")
        if isinstance(metadata, dict) and (run_id := str(run_of_trace(metadata))) and run_id in runs:
            found[trace.id] = trace.experiment
    return found


def _number_of(record: ObjectRecord) -> str | None:
    """Return the ``#number`` that the source shows for an object. Other systems have none."""
    return f"#{int(record.id) % (1 << SERIAL_BITS)}" if record.id.isdecimal() else None


def _check_matches(what: str, matches: dict[str, list[str]]) -> None:
    for name, ids in matches.items():
        if not ids:
            raise NotFound(f"the source has no {what} {name!r}; nothing was added")
        if len(ids) > 1 and what != "model":
            raise InvalidValue(f"the source has several {what}s {name!r}; give one of their ids: {', '.join(ids)}")


def _read_dependencies(
    source: StagedRecords, references: set[str]
) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
    """Return, by id, an object's members and children, and the objects that must be imported with it."""
    parts: dict[str, list[str]] = defaultdict(list)
    needs: dict[str, list[str]] = defaultdict(list)
    for edge in source.edges:
        if edge.kind in {"member", "parent"}:
            parts[edge.target].append(edge.source)
        if edge.kind in {"member", "parent", "output"}:
            needs[edge.source].append(edge.target)
        elif edge.kind != "input" or edge.source in references:
            needs[edge.target].append(edge.source)
    return parts, needs


def _read_neighbours(source: StagedRecords, objects: set[str]) -> set[str]:
    ends = ({edge.source, edge.target} for edge in source.edges)
    return {end for pair in ends if not pair.isdisjoint(objects) for end in pair} - objects


def _note(matches: dict[str, list[str]], record: ObjectRecord, *names: str | None) -> None:
    for name in {name for name in names if name and name in matches}:
        matches[name].append(record.id)


def _reachable(starts: Iterable[str], successors: dict[str, list[str]]) -> set[str]:
    seen = set(starts)
    pending = list(seen)
    while pending:
        new = set(successors.get(pending.pop(), ())) - seen
        seen |= new
        pending += new
    return seen


def _texts(names: Names, what: str) -> tuple[str, ...]:
    given: tuple[object, ...] = (names,) if isinstance(names, str | int) else as_tuple(names, what)
    if not all(isinstance(name, str | int) for name in given):
        raise InvalidValue(f"{what} must be names or ids in the source, not {names!r}")
    return tuple(map(str, given))
