"""The outputs of a run: checked when they are declared, and published all or none when the run ends."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from replica.metadata.errors import AlreadyExists, UnitTooLarge
from replica.metadata.model import Artifact, TypeDef
from replica.metadata.objects import staging
from replica.metadata.properties import validate_json
from replica.metadata.storage.database import Core, encode, encode_object
from replica.metadata.storage.keys import trailing_id
from replica.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder
from replica.metadata.tracking.records import OutputSpec
from replica.metadata.tracking.resume import Resuming

OUTPUTS_MAX: Final = 200

BYTES_MAX: Final = 2 << 20
"""The encoded outputs of one run together: their objects are written by one transaction."""

END_OPERATIONS: Final = 14
"""Conditions and writes of the end of a run, without its outputs and its own index entries."""


class Output(msgspec.Struct):
    """An artifact that a run publishes if it completes."""

    arguments: dict[str, Any]
    role: str
    id: int
    artifact: Artifact | None = None
    """The artifact, once it is published."""
    parts: int = 0
    """The number of keys beside its object, at least."""


class OutputList:
    """The outputs that a run has declared. It refuses one that could not be published with the others."""

    def __init__(self) -> None:
        self.items: list[Output] = []
        self._bytes = 0

    def add(self, metadata: Resuming, output: Output, run_type: TypeDef | None, contexts: int) -> None:
        """Raises `AlreadyExists`, `UnitTooLarge` or `InvalidValue`, as far as the cached types tell."""
        arguments = output.arguments
        names = [each for each in ("name", "external_id") if arguments[each] is not None]
        for other in (each.arguments for each in self.items):
            for each in names:
                if other[each] == arguments[each] and (each != "name" or other["type"] == arguments["type"]):
                    raise AlreadyExists(f"{each} {arguments[each]!r} is taken, by another object of the same call")
        output.parts = len(names) + 2 * (1 + contexts)
        of = metadata.known_type("artifact", arguments["type"])
        known: dict[str, Any] = {}
        if of is not None:
            given = {name: value for name, value in arguments["properties"].items() if name in of.properties}
            made = metadata._made(Artifact, of, 0, **{**_fields(arguments), "properties": given})
            encode_object(made)
            known = made.properties
            output.parts += len(metadata._entries(made, of.index + of.building))
        arguments["properties"] = {
            name: known[name] if name in known else validate_json(name, value)
            for name, value in arguments["properties"].items()
        }
        outputs = [*self.items, output]
        if len(outputs) > OUTPUTS_MAX:
            raise UnitTooLarge(f"a run has at most {OUTPUTS_MAX} outputs; log a directory, or use log_artifact")
        # A property of the run that changes leaves one place in its index and takes another.
        indexed = 0 if run_type is None else 2 * len(run_type.index + run_type.building)
        parts = END_OPERATIONS + indexed + len(outputs) + len({each.arguments["type"] for each in outputs})
        size = self._bytes + len(encode((arguments, output.role, output.role)))
        if parts > OPERATIONS_MAX or size > BYTES_MAX or sum(each.parts for each in outputs) > staging.KEYS_MAX:
            raise UnitTooLarge("with this output, the run's outputs are more than can be published atomically")
        self.items.append(output)
        self._bytes = size

    def specs(self) -> list[OutputSpec]:
        """The outputs as the spool records them."""
        return [OutputSpec(each.arguments, each.role) for each in self.items]


async def check_unclaimed(metadata: Core, type_name: str, name: str | None, external_id: str | None) -> None:
    """Raise `AlreadyExists` if the store already has an artifact with the name or an object with the external id."""
    of = metadata.known_type("artifact", type_name)
    claims: dict[bytes, str] = {}
    if name is not None and of is not None:
        claims[metadata.keys.name(of.number, name)] = f"the name {name!r} is taken among {type_name!r}"
    if external_id is not None:
        claims[metadata.keys.external(external_id)] = f"the external id {external_id!r} is taken"
    for key, text in claims.items():
        (item,) = await metadata.fetch_all([key], 0)
        if item is not None:
            await staging.roll_back_dead(metadata)  # a run that died while publishing may hold it
            (item,) = await metadata.fetch_all([key], 0)
        if item is not None:
            raise AlreadyExists(f"{text} by object {item.value.decode()}", int(item.value))


class Publication:
    """One attempt to publish outputs: within the run's last transaction if they fit, else after `stage`."""

    def __init__(self, metadata: Resuming, run: int, outputs: Sequence[OutputSpec]) -> None:
        self._metadata = metadata
        self._run = run
        self._outputs = outputs
        self._serials: list[int] = []
        self._staged: list[Artifact] = []
        self._types: list[TypeDef] = []
        self._staging_revision = 0

    async def stage(self) -> None:
        """Write everything but the objects ahead."""
        metadata = self._metadata
        draft = TransactionBuilder(metadata, reading=False)
        names = dict.fromkeys(each.arguments["type"] for each in self._outputs)
        self._types = [await metadata.learn_type("artifact", name) for name in names]
        self._staged = await self._create(draft)
        objects = {metadata.keys.object(each.id) for each in self._staged}
        secondary = [each for each in draft.puts if each.key not in objects]
        ids = [each.id for each in self._staged]
        self._staging_revision = await staging.stage(metadata, self._run, ids, secondary)

    async def write(self, unit: TransactionBuilder) -> list[int]:
        """Add the outputs to the transaction that ends the run. Returns their ids."""
        metadata = self._metadata
        if not self._staging_revision:
            return [each.id for each in await self._create(unit)]
        await staging.expect_staging(metadata, unit, self._run, self._staging_revision)
        for of in self._types:
            if (await metadata.type_in(unit, "artifact", of.name)).revision != of.revision:
                raise staging.interrupted(self._run)  # it may have gained an index that the staged keys lack
        for made in self._staged:
            unit.put(metadata.keys.object(made.id), encode_object(made))
            unit.touched[made.id] = None
        unit.delete(metadata.keys.staging(self._run))
        return [each.id for each in self._staged]

    async def _create(self, unit: TransactionBuilder) -> list[Artifact]:
        metadata = self._metadata
        if not self._outputs:
            return []
        self._serials = self._serials or [await metadata.serial() for _ in self._outputs]
        contexts = await contexts_of(metadata, self._run)
        found = []
        for output, serial in zip(self._outputs, self._serials, strict=True):
            of = await metadata.type_in(unit, "artifact", output.arguments["type"])
            made = metadata._made(Artifact, of, serial, **_fields(output.arguments))
            await metadata._create(unit, of, made)
            await link_output(metadata, unit, self._run, made.id, role=output.role, contexts=contexts)
            found.append(made)
        return found


async def contexts_of(metadata: Core, run: int) -> list[int]:
    """The ids of the contexts that a run belongs to."""
    pages = metadata.scan_prefix(metadata.keys.edges_of(run, b"mc"), 0, keys_only=True)
    return [trailing_id(item.key) async for page in pages for item in page]


async def link_output(
    metadata: Resuming, unit: TransactionBuilder, run: int, made: int, *, role: str, contexts: Sequence[int]
) -> None:
    """Link a new artifact to the run that made it, and to the run's contexts."""
    await metadata._link(unit, "output", run, made, role)
    for context in contexts:
        await metadata._link(unit, "member", made, context)


def _fields(arguments: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in arguments.items() if name != "type"}
