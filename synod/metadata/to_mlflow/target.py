"""The MLflow server of an export: its client, the tags that mark copies, and the handling of what it refuses."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import mlflow
from mlflow.exceptions import MlflowException

from synod.datasets.content import ContentError
from synod.metadata.mlflow.entities import Pair
from synod.metadata.to_mlflow.limits import Note
from synod.metadata.to_mlflow.report import ExportReport

OWN_TAGS: Final = "synod.export."
UID_TAG: Final = OWN_TAGS + "uid"
DATA_TAG: Final = OWN_TAGS + "data"
FILES_TAG: Final = OWN_TAGS + "files"
"""The fingerprints of what was last copied whole."""

POINTS_PER_BATCH: Final = 1000


class TargetServer:
    """A tracking server with its model registry."""

    def __init__(self, url: str, report: ExportReport) -> None:
        mlflow.set_tracking_uri(url)  # the client resolves mlflow-artifacts:/ against this global
        self.client = mlflow.MlflowClient(url, url)
        self.report = report

    def note_for(self, label: str) -> Note:
        """Return a function that lists what an object's copy lacks."""
        return lambda text: self.report.left_out.append(f"{label}: {text}")

    @contextmanager
    def skipping(self, label: str, *, is_failure: bool = False) -> Iterator[None]:
        """List what the server refuses or the storage lacks, and go on. An outage or a denial stops the export."""
        try:
            yield
        except ContentError as error:
            self.report.failed.append(f"{label}: {error}")
        except MlflowException as error:
            if not is_refusal(error):
                raise
            lines = self.report.failed if is_failure else self.report.left_out
            lines.append(f"{label}: MLflow refuses it: {error.message[:300]}")


def is_refusal(error: Any) -> bool:
    """Return True if an error of MLflow's client concerns only what was sent."""
    return error.error_code in {"INVALID_PARAMETER_VALUE", "RESOURCE_ALREADY_EXISTS"}


def all_pages(search: Callable[..., Any], *arguments: Any, **options: Any) -> Iterator[Any]:
    """Yield every result of one of the client's searches."""
    token = None
    while True:
        page = search(*arguments, **options, page_token=token)
        yield from page
        if not (token := page.token):
            return


def to_dict(pairs: Iterable[Pair]) -> dict[str, str]:
    """Return parameters or tags, without the marks of an earlier export, which an import may have brought back."""
    return {each.key: each.value or "" for each in pairs if not each.key.startswith(OWN_TAGS)}
