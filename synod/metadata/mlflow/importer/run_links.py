"""The inputs and outputs of the source's runs."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import to_pairs
from synod.metadata.mlflow.importer.copies.marks import link_field
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.experiments import ExperimentImporter
from synod.metadata.mlflow.importer.job import ImportJob
from synod.metadata.model import LOGGED_MODEL_TYPE, EdgeKind
from synod.metadata.model.identifiers import MODEL_PREFIX
from synod.metadata.runs.scores.logged_models import output_role


class _Link(NamedTuple):  # its ``repr`` is part of the stored fingerprints of runs
    kind: EdgeKind
    artifact: int
    role: str


class RunLinks:
    """Reads a run's links, and writes them as edges."""

    def __init__(self, job: ImportJob, experiments: ExperimentImporter, copies: OwnCopies) -> None:
        self._job, self._experiments, self._copies = job, experiments, copies

    async def read(self, run_id: str, is_exported: Callable[[str], bool]) -> list[_Link]:
        """Return a run's inputs and outputs, except those for whose `link_field` ``is_exported`` holds."""
        job, source = self._job, self._job.source
        links: dict[tuple[str, int], _Link] = {}
        for row in source.rows("inputs", destination_type="RUN", destination_id=run_id):
            tags = source.pairs("input_tags", "name", input_uuid=row["input_uuid"])
            deferred = self._experiments.deferred_datasets.get(row["source_id"])
            if deferred is None or not is_exported(link_field("dataset", deferred["name"], deferred["digest"])):
                if (dataset := await self._experiments.dataset(row["source_id"])) is None:
                    continue
                links["input", dataset] = _Link("input", dataset, mapping.input_role(to_pairs(tags)))
            job.imported("inputs")
            job.imported("input_tags", len(tags))
        kinds: tuple[EdgeKind, ...] = ("input", "output")
        for kind in kinds:
            for row in source.rows("inputs", source_type=f"RUN_{kind.upper()}", source_id=run_id):
                if not is_exported(link_field(kind, row["destination_id"])):
                    if (model := await self._find_model(row["destination_id"])) is None:
                        continue
                    role = output_role(row["step"] or 0) if kind == "output" else "model"
                    links.setdefault((kind, model), _Link(kind, model, role))
                job.imported("inputs")
        return list(links.values())

    async def write(self, run: int, links: Iterable[_Link]) -> None:
        """Add the edges that a run lacks."""
        for link in links:
            ends = (link.artifact, run) if link.kind == "input" else (run, link.artifact)
            await self._job.link(link.kind, *ends, link.role)

    async def _find_model(self, model_id: str) -> int | None:
        job = self._job
        if original := self._copies.original("logged_models", model_id):
            found = await job.stored(original)
            return original if found is not None and found.type == LOGGED_MODEL_TYPE else None
        value = await job.read(job.keys.external(f"{MODEL_PREFIX}{model_id}"))
        return None if value is None else int(value)
