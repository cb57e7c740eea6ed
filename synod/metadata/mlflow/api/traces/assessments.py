"""Idempotent changes to the assessments in a trace's summary. No I/O; functions raise `MlflowError`."""

from __future__ import annotations

import hashlib
from collections.abc import Collection

import msgspec

from synod.metadata.mlflow.api.errors import already_exists, invalid, not_found
from synod.metadata.model import now_ms
from synod.metadata.traces.model import Assessment, TraceInfo


def derive_id(trace_id: str, assessment: Assessment) -> str:
    """Return an id from an assessment's content and time, so that a resent request creates no second one."""
    return "a-" + hashlib.sha256(msgspec.json.encode([trace_id, assessment], order="sorted")).hexdigest()[:32]


def get(info: TraceInfo, assessment_id: str) -> Assessment:
    """Return an assessment of a trace."""
    if (found := _find(info, assessment_id)) is None:
        raise not_found(f"Assessment with ID '{assessment_id}' not found for trace '{info.trace_id}'.")
    return found


def add(info: TraceInfo, assessment: Assessment) -> None:
    """Add an assessment, and invalidate the one that it overrides."""
    if (existing := _find(info, assessment.assessment_id)) is not None:
        if (existing.name, existing.create_time_ms) != (assessment.name, assessment.create_time_ms):
            raise already_exists(f"Another assessment has the ID '{assessment.assessment_id}'.")
        return
    if assessment.overrides:
        get(info, assessment.overrides).valid = False
    info.assessments.append(assessment)


def update(info: TraceInfo, new: Assessment, fields: Collection[str]) -> None:
    """Copy the named fields of MLflow's message to the assessment with the same id. Metadata is merged."""
    assessment = get(info, new.assessment_id)
    for kind in {"feedback", "expectation"}.intersection(fields):
        if kind != assessment.kind:
            raise invalid(f"Cannot update the {kind} value of an assessment of the type {assessment.kind}.")
        assessment.value, assessment.error = new.value, new.error
    if "assessment_name" in fields:
        assessment.name = new.name
    if "rationale" in fields:
        assessment.rationale = new.rationale
    if "metadata" in fields:
        assessment.metadata |= new.metadata
    if "valid" in fields:
        assessment.valid = new.valid
    assessment.update_time_ms = now_ms()


def delete(info: TraceInfo, assessment_id: str) -> None:
    """Delete an assessment if it exists. One that only it overrode becomes valid again."""
    if (assessment := _find(info, assessment_id)) is not None:
        info.assessments.remove(assessment)
        if (original := _find(info, assessment.overrides)) is not None:
            original.valid = all(each.overrides != original.assessment_id for each in info.assessments)


def _find(info: TraceInfo, assessment_id: str | None) -> Assessment | None:
    return next((each for each in info.assessments if each.assessment_id == assessment_id), None)
