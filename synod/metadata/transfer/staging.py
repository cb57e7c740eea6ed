"""The records of one source, read to their end before an import begins, so that it can plan and go over them again."""

from __future__ import annotations

import pickle
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from typing import IO, Final, TypeVar

from synod.metadata.assets.models import is_prompt
from synod.metadata.model import EXPERIMENT, MODEL_TYPE, REGISTERED_MODEL_TYPE, AssetKind
from synod.metadata.runs.attempts.forks import SOURCE_TAG
from synod.metadata.transfer.attempts import validate_attempts
from synod.metadata.transfer.records import (
    AliasRecord,
    AssetRecord,
    EdgeRecord,
    FormerOrigins,
    Header,
    LeftOut,
    ObjectRecord,
    PointsRecord,
    SourceRecord,
    TraceRecord,
    TypeRecord,
)

R = TypeVar("R", ObjectRecord, PointsRecord, TraceRecord)

MEMORY_BYTES_MAX: Final = 1 << 20
"""More records of one kind go to a temporary file."""


class StagedRecords:
    """Records by kind. Objects, points and traces are in temporary files, which ``stack`` closes."""

    def __init__(self, stack: ExitStack, origin: str) -> None:
        self.origin = origin
        self.former_origins: tuple[str, ...] = ()
        self.types: list[TypeRecord] = []
        self.assets: dict[str, AssetKind] = {}
        self.edges: list[EdgeRecord] = []
        self.aliases: list[AliasRecord] = []
        self.left_out: list[LeftOut] = []
        self.experiments: set[str] = set()
        self.prompts: set[str] = set()
        """The names of the models that are prompts."""
        self.producers: dict[str, str] = {}
        """The id of the execution that produced each artifact."""
        self.fork_sources: dict[str, str] = {}
        """MLflow's id of the source of each fork."""
        self._files: dict[type, IO[bytes]] = {
            kind: stack.enter_context(tempfile.SpooledTemporaryFile(MEMORY_BYTES_MAX))  # noqa: SIM115
            for kind in (ObjectRecord, PointsRecord, TraceRecord)
        }

    def add(self, record: SourceRecord) -> None:
        """Add a record. Call it only before `read`."""
        match record:
            case ObjectRecord():
                validate_attempts(record)
                pickle.dump(record, self._files[ObjectRecord])
                if SOURCE_TAG in record.tags:
                    self.fork_sources[record.id] = record.tags[SOURCE_TAG]
                if record.type == EXPERIMENT:
                    self.experiments.add(record.id)
                elif record.type == REGISTERED_MODEL_TYPE and record.name and is_prompt(record.tags):
                    self.prompts.add(record.name)
                    self.assets.setdefault(record.name, "model")  # it may have no versions
                elif record.type == MODEL_TYPE and is_prompt(record.tags):  # a filtered export may lack the context
                    self.prompts.add(record.asset)
            case PointsRecord() | TraceRecord():
                pickle.dump(record, self._files[type(record)])
            case EdgeRecord():
                self.edges.append(record)
                if record.kind == "output":
                    self.producers[record.target] = record.source
            case TypeRecord():
                self.types.append(record)
            case AssetRecord():
                self.assets[record.name] = record.kind
            case AliasRecord():
                self.aliases.append(record)
            case LeftOut():
                self.left_out.append(record)
            case FormerOrigins():
                self.former_origins = record.origins

    def read(self, kind: type[R]) -> Iterator[R]:
        """Yield the records of a kind in their order. Only one iterator of a kind may be in use."""
        file = self._files[kind]
        end = file.seek(0, 2)
        file.seek(0)
        while file.tell() < end:
            yield pickle.load(file)  # noqa: S301 - the file has no name, and only `add` writes it


def stage(records: Iterable[SourceRecord], stack: ExitStack) -> list[StagedRecords]:
    """Read all records, and return those of each export among them. Blocks."""
    sources: list[StagedRecords] = []
    for record in records:
        if isinstance(record, Header) or not sources:
            sources.append(StagedRecords(stack, record.origin if isinstance(record, Header) else ""))
        sources[-1].add(record)
    return sources
