"""One export to MLflow, from its first request to its report."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Final, TypeVar

from mlflow.exceptions import MlflowException

from replica.client import SynodError
from synod.metadata.maintenance.space.reports import Progress
from synod.metadata.mlflow.api.models.entities import RegisteredModel
from synod.metadata.mlflow.exporter.experiments import ExperimentCopier
from synod.metadata.mlflow.exporter.logged_models import LoggedModelCopier
from synod.metadata.mlflow.exporter.registry import RegistryCopier
from synod.metadata.mlflow.exporter.report import ExportReport
from synod.metadata.mlflow.exporter.retries import retrying_requests
from synod.metadata.mlflow.exporter.runs import RunCopier
from synod.metadata.mlflow.exporter.selection import Selection, select
from synod.metadata.mlflow.exporter.source import Inventory, SourceStore
from synod.metadata.mlflow.exporter.target import TargetServer
from synod.metadata.model import Object
from synod.metadata.storage.holds import HOLD_TTL_S, new_hold_id
from synod.metadata.sync import Metadata

O = TypeVar("O", bound=Object)  # noqa: E741 - an object
T = TypeVar("T", bound=Object | RegisteredModel)

NEVER_COPIED: Final = (
    "the ids of runs, the creation times of experiments and models, the history and protection of aliases, and the "
    "audit log, none of which MLflow's API accepts"
)


class ExportStopped(Exception):
    """The server or a disk has failed, and only a part was copied."""

    def __init__(self, text: str, report: ExportReport) -> None:
        super().__init__(text)
        self.report = report


def export_to_mlflow(
    metadata: Metadata,
    url: str,
    *,
    at: int | None,
    artifacts: str | None,
    progress: Progress,
    include: Sequence[str] = (),
    experiments: Sequence[str] = (),
    models: Sequence[str] = (),
) -> ExportReport:
    """Copy a store, or some experiments and models, to a server. Raises `ExportStopped`, and the store's errors."""
    report = ExportReport()
    with ExitStack() as stack:
        stack.enter_context(warnings.catch_warnings(action="ignore", category=FutureWarning))  # stages are deprecated
        stack.enter_context(retrying_requests())
        with suppress(SynodError):  # a reader gets no hold, and repeats the export if its revision is compacted
            stack.enter_context(metadata.store.lease(HOLD_TTL_S, lease=new_hold_id()))
        try:
            source = SourceStore(metadata, at, artifacts, include)
            found = source.inventory()
            chosen = select(source, found, experiments, models)
            _copy_all(source, TargetServer(url, report, source.identify()), found, chosen, progress)
        except SynodError:
            raise
        except (MlflowException, OSError) as error:
            raise ExportStopped(
                f"the export has stopped: {str(error)[:500]}. What was copied stays. Check that {url} is a server of "
                "MLflow 3 which you may write to, and run the command again to continue",
                report,
            ) from error
    if experiments or models:
        report.left_out.append("the experiments and registered models that were not named, and all traces")
    else:
        report.left_out += [f"{count} × {what}" for what, count in found.others.items()]
    report.left_out.append(NEVER_COPIED)
    return report


def _copy_all(
    source: SourceStore, target: TargetServer, found: Inventory, chosen: Selection, progress: Progress
) -> None:
    def copy_each(stage: str, items: Sequence[T], copy: Callable[[T], None]) -> None:
        for done, item in enumerate(items):
            progress(stage, done, len(items))
            label = item.label if isinstance(item, Object) else f"the model {item.name!r}"
            with target.skipping(label, is_failure=True):
                copy(item)
            target.report.failed += [f"{label}: {refusal}" for refusal in source.take_refusals()]
        progress(stage, len(items), len(items))

    # Each copier lists what the server has, so one that lacks a part of the API fails before anything is written.
    experiments = ExperimentCopier(source, target, {each.id for each in _others(found.experiments, chosen.experiments)})
    runs = RunCopier(source, target, experiments, found.runs)
    logged = LoggedModelCopier(source, target, experiments, runs.copies, found.logged_models)
    registry = RegistryCopier(source, target, runs.copies, logged)
    names = registry.name_copies(source.models())  # of all models, so that a name does not depend on the selection
    for run in _others(found.runs, chosen.runs):
        runs.find(run)
    for model in _others(found.logged_models, chosen.logged_models):
        logged.find(model)
    copy_each("copying experiments", chosen.experiments, experiments.copy)
    copy_each("creating runs", chosen.runs, runs.create)
    copy_each("creating logged models", chosen.logged_models, logged.create)
    copy_each("copying logged models", chosen.logged_models, logged.fill)
    copy_each("copying runs", chosen.runs, lambda run: runs.fill(run, logged.ids, logged.new_id))
    copy_each("copying models", chosen.models, lambda model: registry.copy(model, names[model.name]))


def _others(objects: Sequence[O], chosen: Sequence[O]) -> list[O]:
    ids = {each.id for each in chosen}
    return [each for each in objects if each.id not in ids]
