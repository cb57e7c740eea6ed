"""The outputs of a run: validated when they are declared, and published atomically when the run completes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.model import Artifact, TypeDef
from synod.metadata.model.arguments import as_uri
from synod.metadata.model.errors import AlreadyExists, UnitTooLarge
from synod.metadata.objects import staging
from synod.metadata.objects.properties import validate_json
from synod.metadata.objects.writer import new_object
from synod.metadata.runs.lifecycle.records import OutputSpec
from synod.metadata.storage.codec import encode, encode_object, index_entries
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

OUTPUTS_MAX: Final = 200

BYTES_MAX: Final = 2 << 20
"""Maximum encoded size of all outputs of a run, since one transaction writes their objects."""

END_OPERATIONS: Final = 15
"""Conditions and writes of the end of a run, without its outputs and its own index entries."""


class Output(msgspec.Struct):
    """An artifact that a run publishes if it completes."""

    arguments: dict[str, Any]
    role: str
    id: int
    artifact: Artifact | None = None
    """The artifact, once it is published."""
    parts: int = 0
    """A lower bound on the number of its secondary keys."""


class OutputList:
    """The outputs that a run has declared. It rejects one that could not be published with the others."""

    def __init__(self) -> None:
        self.items: list[Output] = []
        self._bytes = 0

    def add(self, backend: Backend, output: Output, run_type: TypeDef | None, contexts: int) -> None:
        """Add an output. Raises `AlreadyExists`, `UnitTooLarge` or `InvalidValue`, based on the cached types."""
        arguments = output.arguments
        as_uri(arguments["uri"])
        names = [each for each in ("name", "external_id") if arguments[each] is not None]
        for other in (each.arguments for each in self.items):
            for each in names:
                if other[each] == arguments[each] and (each != "name" or other["type"] == arguments["type"]):
                    raise AlreadyExists(f"{each} {arguments[each]!r} is taken, by another object of the same call")
        output.parts = len(names) + 2 * (1 + contexts)
        typedef = backend.types.known_type("artifact", arguments["type"])
        known: dict[str, Any] = {}
        if typedef is not None:
            given = {name: value for name, value in arguments["properties"].items() if name in typedef.properties}
            created = new_object(Artifact, typedef, 0, **{**_fields(arguments), "properties": given})
            encode_object(created)
            known = created.properties
            output.parts += len(index_entries(backend.keys, created, typedef.index + typedef.building))
        arguments["properties"] = {
            name: known[name] if name in known else validate_json(name, value)
            for name, value in arguments["properties"].items()
        }
        outputs = [*self.items, output]
        if len(outputs) > OUTPUTS_MAX:
            raise UnitTooLarge(f"a run has at most {OUTPUTS_MAX} outputs; log a directory, or use log_artifact")
        # Each indexed property of the run that changes deletes one index entry and adds another.
        indexed = 0 if run_type is None else 2 * len(run_type.index + run_type.building)
        operations = END_OPERATIONS + indexed + len(outputs) + len({each.arguments["type"] for each in outputs})
        size = self._bytes + len(encode((arguments, output.role, output.role)))
        if operations > OPERATIONS_MAX or size > BYTES_MAX or sum(each.parts for each in outputs) > staging.KEYS_MAX:
            raise UnitTooLarge("with this output, the run's outputs are more than can be published atomically")
        self.items.append(output)
        self._bytes = size

    def specs(self) -> list[OutputSpec]:
        """Return the outputs in the spool's format."""
        return [OutputSpec(each.arguments, each.role) for each in self.items]


async def check_unclaimed(backend: Backend, type_name: str, name: str | None, external_id: str | None) -> None:
    """Raise `AlreadyExists` if the store already has an artifact with the name or an object with the external id."""
    typedef = backend.types.known_type("artifact", type_name)
    claims: dict[bytes, str] = {}
    if name is not None and typedef is not None:
        claims[backend.keys.name(typedef.number, name)] = f"the name {name!r} is taken in type {type_name!r}"
    if external_id is not None:
        claims[backend.keys.external(external_id)] = f"the external id {external_id!r} is taken"
    items = await backend.db.fetch_all(list(claims), 0)
    if any(items):
        await staging.roll_back_dead(backend.db)  # a run that died while publishing may hold it
        items = await backend.db.fetch_all(list(claims), 0)
    for text, item in zip(claims.values(), items, strict=True):
        if item is not None:
            raise AlreadyExists(f"{text} by object {item.value.decode()}", int(item.value))


class Publication:
    """One attempt to publish outputs: within the run's last transaction if they fit, else after `stage`."""

    def __init__(self, backend: Backend, run: int, outputs: Sequence[OutputSpec]) -> None:
        self._backend = backend
        self._run = run
        self._outputs = outputs
        self._serials: list[int] = []
        self._staged: list[Artifact] = []
        self._types: list[TypeDef] = []
        self._staging_revision = 0

    async def stage(self) -> None:
        """Stage the secondary keys of the outputs."""
        backend = self._backend
        draft = TransactionBuilder(backend.db, reading=False)
        names = dict.fromkeys(each.arguments["type"] for each in self._outputs)
        self._types = [await backend.types.learn_type("artifact", name) for name in names]
        self._staged = await self._create(draft)
        objects = {backend.keys.object(each.id) for each in self._staged}
        secondary = [each for each in draft.puts if each.key not in objects]
        ids = [each.id for each in self._staged]
        self._staging_revision = await staging.stage(backend.db, self._run, ids, secondary)

    async def write(self, txn: TransactionBuilder) -> list[int]:
        """Add the outputs to the transaction that ends the run. Returns their ids."""
        backend = self._backend
        if not self._staging_revision:
            if self._outputs and await txn.peek(backend.keys.staging(self._run)) is not None:
                raise UnitTooLarge("an earlier attempt had to stage these outputs")
            return [each.id for each in await self._create(txn)]
        await staging.expect_staging(backend.db, txn, self._run, self._staging_revision)
        for typedef in self._types:
            if (await backend.types.type_in(txn, "artifact", typedef.name)).revision != typedef.revision:
                raise staging.interrupted(self._run)  # it may have gained an index that the staged keys lack
        for created in self._staged:
            txn.put(backend.keys.object(created.id), encode_object(created))
            txn.created.add(created.id)
            txn.touched[created.id] = None
        txn.delete(backend.keys.staging(self._run))
        return [each.id for each in self._staged]

    async def _create(self, txn: TransactionBuilder) -> list[Artifact]:
        backend = self._backend
        if not self._outputs:
            return []
        self._serials = self._serials or [await backend.db.serial() for _ in self._outputs]
        found, roles = [], {}
        for output, serial in zip(self._outputs, self._serials, strict=True):
            arguments = output.arguments
            created = await backend.writer.add_artifact(txn, arguments["type"], serial, **_fields(arguments))
            roles[created.id] = output.role
            found.append(created)
        await backend.writer.link_outputs(txn, self._run, roles)
        return found


def _fields(arguments: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in arguments.items() if name != "type"}
