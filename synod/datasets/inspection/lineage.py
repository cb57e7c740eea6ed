"""Records an inspection in the metadata store, as an execution that outputs a findings artifact.

Data and models are inputs if they have artifacts; their versions are recorded either way. The findings are written to a
file. The store keeps a copy of it, the number of significant findings, and the strongest ones.
"""

from __future__ import annotations

import dataclasses
import hashlib
import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from synod.datasets.content import ContentError
from synod.datasets.inspection.findings import Findings
from synod.datasets.inspection.models import Model
from synod.datasets.inspection.records import Records
from synod.datasets.interfaces import Metadata

INSPECTION: Final = "Inspection"
FINDINGS: Final = "Findings"
"""The type names of the execution and of its output."""

STRONGEST: Final = 10
"""Findings per measure that are stored in the artifact."""


def run_as_execution(
    run: Callable[[], Findings],
    metadata: Metadata,
    records: Records,
    models: list[Model],
    *,
    output: str | os.PathLike[str],
    context: str | None,
) -> Findings:
    """Run the inspection as an execution. If it fails, so does the execution, and there are no findings."""
    metadata.define_type(INSPECTION, kind="execution", properties={"records": int, "records_all": int, "data": str})
    metadata.define_type(FINDINGS, properties={"pairs": int, "believed": int, "confidence": float}, index=["believed"])
    inputs = {} if records.artifact is None else {"data": records.artifact}
    inputs |= {f"model {model.name}": model.artifact for model in models if model.artifact is not None}
    custom = {
        "models": {model.name: model.version for model in models},
        "weights": {model.name: model.weights() for model in models if model.weights is not None},
    }
    properties = {"records_all": len(records), "data": records.version}
    with metadata.execution(
        INSPECTION, inputs=inputs, context=context or (), properties=properties, custom=custom
    ) as execution:
        findings = run()
        findings.save(output)
        path = Path(output).resolve()
        execution.set(properties={"records": findings.records})
        execution.output(
            FINDINGS,
            uri=_store_copy(execution, path),
            digest="sha256:" + hashlib.sha256(path.read_bytes()).hexdigest(),
            properties={
                "pairs": len(findings),
                "believed": sum(int(sheet.believed.sum()) for sheet in findings.sheets),
                "confidence": findings.confidence,
            },
            custom={
                "strongest": [
                    msgspec.structs.asdict(each)
                    for measure in findings.measures
                    for each in findings.strongest(STRONGEST, measure)
                ]
            },
        )
    return dataclasses.replace(findings, execution=execution.execution)


def _store_copy(execution: Any, path: Path) -> str:
    """Log the findings as a file of the execution, so that the next inspection may overwrite ``path``."""
    try:
        copy, problem = execution.log_artifact(path), "their copy is waiting for its upload"
    except (ContentError, OSError) as error:
        copy, problem = None, str(error)
    if copy is None:
        logging.getLogger("synod.datasets").warning("the findings refer to %s, so keep that file: %s", path, problem)
        return path.as_uri()
    return str(copy.uri)
