"""Conflict resolution for an imported object whose name, external id or version already exists in the store.

- The *same* object is imported once: its edges, points and missing tags are added to the existing one.
- A different run with the same name is renamed ``name~ORIGIN``, and a different model version gets the next number.
- A different artifact with the same name is a *conflict*. It is imported separately, renamed or as a draft, so that its
  lineage stays correct.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence

import msgspec

from replica.metadata.errors import InvalidValue, NotFound
from replica.metadata.model import DRAFT, NAME_BYTES_MAX, REPEATED_NAMES, AnyObject, Artifact, Execution, Version
from replica.metadata.properties import validate_properties
from replica.metadata.store import AsyncMetadata
from replica.metadata.transfer.records import ObjectRecord, escape_floats, unescape_floats


class Decision(msgspec.Struct, kw_only=True):
    """How to import one object."""

    record: ObjectRecord
    same_as: AnyObject | None = None
    renumber: bool = False
    """Give it the next version of its model."""
    conflicts: list[str] = []
    renamed: list[str] = []


async def decide(metadata: AsyncMetadata, record: ObjectRecord, origin: str) -> Decision:
    """Compare a record with the objects that hold its external id, name and version."""
    decision = Decision(record=record)
    label = f"{record.type}:{record.name if record.name is not None else record.id}"
    other = None if record.external_id is None else await _or_none(metadata.by_external_id(record.external_id))
    if other is not None:
        if (other.kind, other.type) == (record.kind, record.type) and not _differences(record, other):
            return Decision(record=record, same_as=other)
        decision.conflicts.append(
            f"{label}: {other.label} has its external id {record.external_id!r}; imported without"
        )
        decision.record = msgspec.structs.replace(record, external_id=None)
    if record.name is not None and record.type not in REPEATED_NAMES and record.state != DRAFT:
        await _resolve_name(metadata, decision, label, origin)
    if decision.same_as is None and not record.asset:
        await _resolve_properties(metadata, decision, label)
    return decision


async def _resolve_name(metadata: AsyncMetadata, decision: Decision, label: str, origin: str) -> None:
    record = decision.record
    assert record.name is not None
    other = await _or_none(metadata.by_name(record.type, record.name, kind=record.kind))
    if other is None:
        return
    differences = _differences(record, other)
    if record.kind == "context":
        decision.same_as = other
        if differences:
            decision.conflicts.append(f"{label} differs in {', '.join(differences)}; merged, keeping the values here")
    elif _is_same(record, other, differences):
        decision.same_as = other
    elif record.asset and "." not in record.version and Version.parse_stored(record.version) is not None:
        decision.renumber = True
    elif record.asset:
        decision.record = msgspec.structs.replace(record, state=DRAFT, version="")
        decision.conflicts.append(f"{label} differs in {', '.join(differences)}; imported as a draft")
    else:
        stem = record.name.encode()[: NAME_BYTES_MAX - 32].decode(errors="ignore")
        name, number = f"{stem}~{origin}", 1
        while await _or_none(metadata.by_name(record.type, name, kind=record.kind)) is not None:
            number += 1
            name = f"{stem}~{origin}-{number}"
        decision.record = msgspec.structs.replace(record, name=name)
        if record.kind == "execution":
            decision.renamed.append(f"{label} is {record.type}:{name} here")
        else:
            decision.conflicts.append(f"{label} differs in {', '.join(differences)}; imported as {record.type}:{name}")


async def _resolve_properties(metadata: AsyncMetadata, decision: Decision, label: str) -> None:
    """Move the values that do not match the local type to the custom properties."""
    record = decision.record
    of = metadata.known_type(record.kind, record.type) or await metadata.learn_type(record.kind, record.type)
    misfits = {}
    for name, value in record.properties.items():
        try:
            validate_properties(of, {name: unescape_floats(value)})
        except InvalidValue:
            misfits[name] = value
    if misfits:
        properties = {name: value for name, value in record.properties.items() if name not in misfits}
        decision.record = msgspec.structs.replace(record, properties=properties, custom=misfits | record.custom)
        decision.conflicts.append(f"{label}: {', '.join(misfits)} has another type here; kept under custom")


def _is_same(record: ObjectRecord, other: AnyObject, differences: Sequence[str]) -> bool:
    if isinstance(other, Execution):
        return record.create_time_ms == other.create_time_ms and not differences
    if isinstance(other, Artifact) and record.digest and record.digest == other.digest:
        # Two trainings that happen to produce the same bytes are still two versions.
        return record.external_id == other.external_id or None in {record.external_id, other.external_id}
    return not differences


def _differences(record: ObjectRecord, other: AnyObject) -> list[str]:
    """Return the fields that both have, with different values."""
    found = []
    if isinstance(other, Artifact):
        if record.digest and other.digest:
            return ["digest"] if record.digest != other.digest else []
        if record.uri != other.uri:
            found.append("uri")
    for ours, theirs in ((other.properties, record.properties), (other.custom, record.custom)):
        found += [name for name in theirs if name in ours and escape_floats(ours[name]) != theirs[name]]
    return found


async def _or_none(lookup: Awaitable[AnyObject]) -> AnyObject | None:
    try:
        return await lookup
    except NotFound:
        return None
