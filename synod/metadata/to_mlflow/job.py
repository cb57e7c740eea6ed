"""One export to MLflow, from its first request to its report."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Final, TypeVar

from mlflow.exceptions import MlflowException

from replica.client import SynodError
from synod.metadata.mlflow.models.entities import RegisteredModel
from synod.metadata.model import Object
from synod.metadata.space.reports import Progress
from synod.metadata.storage.holds import HOLD_TTL_S, new_hold_id
from synod.metadata.sync import Metadata
from synod.metadata.to_mlflow.experiments import ExperimentCopier
from synod.metadata.to_mlflow.logged_models import LoggedModelCopier
from synod.metadata.to_mlflow.registry import RegistryCopier
from synod.metadata.to_mlflow.report import ExportReport
from synod.metadata.to_mlflow.retries import retrying_requests
from synod.metadata.to_mlflow.runs import RunCopier
from synod.metadata.to_mlflow.source import SourceStore
from synod.metadata.to_mlflow.target import TargetServer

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
) -> ExportReport:
    """Copy a store to the tracking server at a URL. Raises `ExportStopped`, and the store's errors."""
    report = ExportReport()
    with ExitStack() as stack:
        stack.enter_context(warnings.catch_warnings(action="ignore", category=FutureWarning))  # stages are deprecated
        stack.enter_context(retrying_requests())
        with suppress(SynodError):  # a reader gets no hold, and repeats the export if its revision is compacted
            stack.enter_context(metadata.store.lease(HOLD_TTL_S, lease=new_hold_id()))
        try:
            _copy_all(SourceStore(metadata, at, artifacts, include), TargetServer(url, report), progress)
        except SynodError:
            raise
        except (MlflowException, OSError) as error:
            raise ExportStopped(
                f"the export has stopped: {str(error)[:500]}. What was copied stays. Check that {url} is a server of "
                "MLflow 3 which you may write to, and run the command again to continue",
                report,
            ) from error
    return report


def _copy_all(source: SourceStore, target: TargetServer, progress: Progress) -> None:
    def copy_each(stage: str, items: Sequence[T], copy: Callable[[T], None]) -> None:
        for done, item in enumerate(items):
            progress(stage, done, len(items))
            label = item.label if isinstance(item, Object) else f"the model {item.name!r}"
            with target.skipping(label, is_failure=True):
                copy(item)
            target.report.failed += [f"{label}: {refusal}" for refusal in source.take_refusals()]
        progress(stage, len(items), len(items))

    # Each copier lists what the server has, so one that lacks a part of the API fails before anything is written.
    found, models = source.inventory(), source.models()
    experiments = ExperimentCopier(source, target)
    runs = RunCopier(source, target, experiments, found.runs)
    logged = LoggedModelCopier(source, target, experiments, runs.copies, found.logged_models)
    registry = RegistryCopier(source, target, runs.copies, logged)
    names = registry.name_copies(models)
    copy_each("copying experiments", found.experiments, experiments.copy)
    copy_each("creating runs", found.runs, runs.create)
    copy_each("creating logged models", found.logged_models, logged.create)
    copy_each("copying logged models", found.logged_models, logged.fill)
    copy_each("copying runs", found.runs, lambda run: runs.fill(run, logged.ids, logged.new_id))
    copy_each("copying models", models, lambda model: registry.copy(model, names[model.name]))
    target.report.left_out += [*(f"{count} × {what}" for what, count in found.others.items()), NEVER_COPIED]
