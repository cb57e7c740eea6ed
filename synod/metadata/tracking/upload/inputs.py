"""Links a run to the artifacts that it has logged as its inputs."""

from __future__ import annotations

from synod.metadata.model import (
    ARCHIVED,
    DATASET_REFERENCE_TYPE,
    RESERVED,
    AnyObject,
    Artifact,
    join_roles,
)
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.artifacts.input_digests import reference_fields
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import (
    DataReference,
    Input,
)
from synod.metadata.tracking.upload.destination import Destination
from synod.metadata.tracking.upload.losses import (
    require_input,
)


class InputWriter:
    """Writes the `Input` records of one run, and warns of each doubtful one once."""

    def __init__(self, run: Destination) -> None:
        self._run = run
        self._late_inputs: set[str] = set()
        self._checked_inputs: set[int] = set()

    async def write(self, txn: TransactionBuilder, record: Input) -> None:
        """Add the edge of an input to a transaction."""
        backend, run, ref, role = self._run.backend, self._run.header.id, record.ref, record.role
        if record.data is not None:
            used, found = await self._ensure_reference(txn, record.data), None
        elif isinstance(ref, int):
            item = await txn.peek(backend.keys.object(ref))
            used, found = ref, None if item is None else decode_object(item)
        else:
            found = await self._resolve_input(ref, txn.revision)
            used = found.id
        if record.data is None:
            await require_input(backend, self._run.header, record, used, replay=self._run.replay)
        await backend.types.expect_kind(used, "artifact")
        edge = await txn.peek(backend.keys.edge_at(run, EdgeCode.INPUTS, used))
        roles = join_roles("" if edge is None else edge.value.decode(), role)
        await backend.writer.link(txn, "input", used, run, roles)
        await self._warn_if_archived(found, txn.revision)

    async def _ensure_reference(self, txn: TransactionBuilder, data: DataReference) -> int:
        """Return the id of the artifact that stands for a file or a frame, which the first run to use it creates."""
        backend, fields = self._run.backend, reference_fields(data)
        if (item := await txn.get(backend.keys.external(fields["external_id"]))) is not None:
            return int(item.value)
        serial = await backend.db.serial()
        return (await backend.writer.add_artifact(txn, DATASET_REFERENCE_TYPE, serial, **fields)).id

    async def _warn_if_archived(self, found: AnyObject | None, revision: int) -> None:
        """Warn once if an input is archived, or is a package with an archived part."""
        if not isinstance(found, Artifact) or found.id in self._checked_inputs:
            return
        used = [found]
        if found.type == RESERVED + "package":
            used += await self._run.backend.reader.neighbours(found, EdgeCode.DEPENDENCIES, revision, Artifact)
        self._checked_inputs.add(found.id)
        for each in used:
            if each.state == ARCHIVED:
                logger.warning("run %s uses %r, which is archived", self._run.header.id, each.name or each.label)

    async def _resolve_input(self, name: str, revision: int) -> Artifact:
        """Return an input, and report it if its name may have meant another artifact when it was logged."""
        used = await self._run.backend.resolver.resolve(name, at=revision)
        is_fixed = used.name in {name, f"{name}.0.0"} or name == used.label or name.lstrip("#").isdecimal()
        if not is_fixed and name not in self._late_inputs:
            self._late_inputs.add(name)
            self._run.report(
                f"run {self._run.header.id}: its input {name!r} is recorded as {used.label}, which has that name now. "
                "If the name has moved since, the run used another artifact; to avoid this, log a version's number"
            )
        return used
