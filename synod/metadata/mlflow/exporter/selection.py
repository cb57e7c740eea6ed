"""The part of a store that an export is limited to. Nothing comes along unasked, since it may go to another team."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from synod.metadata.mlflow.api.models.entities import RegisteredModel
from synod.metadata.mlflow.exporter.source import Inventory, SourceStore
from synod.metadata.model import AnyObject, Artifact, Context, Execution
from synod.metadata.model.errors import NotFound
from synod.metadata.model.homes import choose_home, is_default
from synod.metadata.model.identifiers import mlflow_experiment_id
from synod.metadata.runs.lifecycle.belongings import run_of_logged_model


class Selection(NamedTuple):
    """What to copy."""

    experiments: list[Context]
    runs: list[Execution]
    logged_models: list[Artifact]
    models: list[RegisteredModel]


def select(source: SourceStore, found: Inventory, experiments: Sequence[str], models: Sequence[str]) -> Selection:
    """Return the named experiments with their runs, and the named models; without names, all. Raises `NotFound`."""
    registered = {each.name: each for each in source.models()}
    if not experiments and not models:
        return Selection(found.experiments, found.runs, found.logged_models, list(registered.values()))
    known = {key: each for each in found.experiments for key in (mlflow_experiment_id(each), str(each.id))}
    known |= {each.name or "": each for each in found.experiments}
    for what, missing in (
        ("live experiment", set(experiments) - known.keys()),
        ("model", set(models) - registered.keys()),
    ):
        if missing:
            raise NotFound(f"there is no {what} {min(missing)!r}, so nothing was exported")
    chosen = {known[name].id: known[name] for name in experiments}

    def is_chosen(obj: AnyObject) -> bool:
        """``default`` also lists the children of other experiments, and must not hand those over."""
        own = source.experiments_of(obj) if chosen else []
        return any(each.id in chosen and (not is_default(each) or each is choose_home(own)) for each in own)

    runs = {run.mlflow_id: is_chosen(run) for run in found.runs}

    def is_chosen_model(model: Artifact) -> bool:
        run = run_of_logged_model(model.custom)
        return runs[run] if run in runs else is_chosen(model)

    return Selection(
        list(chosen.values()),
        [run for run in found.runs if runs[run.mlflow_id]],
        list(filter(is_chosen_model, found.logged_models)),
        [registered[name] for name in dict.fromkeys(models)],
    )
