"""Experiments: contexts of type ``synod.experiment``. A run may be in several, of which `homes` chooses one."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.model import EXPERIMENT, SERIAL_BITS, Context, Execution
from synod.metadata.model.errors import NotFound
from synod.metadata.model.homes import IMPLICIT_ROLE
from synod.metadata.model.identifiers import artifact_uri_of
from synod.metadata.objects.past_reader import earlier_states
from synod.metadata.objects.writer import new_object
from synod.metadata.storage.codec import decode_object, encode
from synod.metadata.storage.keys import EdgeCode, trailing_id, type_number
from synod.metadata.storage.transaction import TransactionBuilder

_decode_names: Final = msgspec.msgpack.Decoder(list[str]).decode


async def experiments_among(backend: Backend, ids: Iterable[int], revision: int) -> dict[int, Context]:
    """Return those of the objects that are experiments, in id order."""
    ids = sorted(set(ids))
    typedef = await backend.types.find_type("context", EXPERIMENT, revision) if ids else None
    wanted = [each for each in ids if typedef is not None and type_number(each) == typedef.number]
    return {each.id: each for each in await backend.reader.read_stored(wanted, revision) if isinstance(each, Context)}


async def read_experiments(backend: Backend, identity: int, revision: int) -> list[Context]:
    """Return an object's experiments at a revision, in id order."""
    return (await read_experiments_of_all(backend, [identity], revision))[identity]


async def read_experiments_of_all(backend: Backend, ids: Sequence[int], revision: int) -> dict[int, list[Context]]:
    """Like `read_experiments`, for each of many objects."""
    contexts = await backend.reader.neighbour_ids(ids, EdgeCode.CONTEXTS, revision)
    experiments = await experiments_among(backend, (each for own in contexts.values() for each in own), revision)
    return {member: [experiments[each] for each in own if each in experiments] for member, own in contexts.items()}


async def read_named_experiment(backend: Backend, name: str, revision: int) -> tuple[int, list[str]]:
    """Return the id of the experiment with a name, or 0, and its former names, newest first."""
    typedef = await backend.types.find_type("context", EXPERIMENT, revision)
    entry = None if typedef is None else await backend.db.get_key(backend.keys.name(typedef.number, name), revision)
    return (
        (0, []) if entry is None else (int(entry.value), await read_former_names(backend, int(entry.value), revision))
    )


async def read_former_names(backend: Backend, identity: int, revision: int) -> list[str]:
    """Return the other names that an object has had: here, newest first, and then in the sources of imports."""
    db, keys = backend.db, backend.keys
    item, imported = await db.fetch_all([keys.object(identity), keys.former_names(identity)], revision)
    if item is None:
        return []
    names = [decode_object(state).name async for state in earlier_states(db, item, revision)]
    names += _decode_names(imported.value) if imported else []
    return [each for each in dict.fromkeys(names) if each and each != decode_object(item).name]


async def add_former_names(backend: Backend, identity: int, names: Sequence[str]) -> None:
    """Record names that an experiment had in another store, unless it is known to have had them."""
    key = backend.keys.former_names(identity)

    async def build(txn: TransactionBuilder) -> None:
        stored = [] if (item := await txn.get(key)) is None else _decode_names(item.value)
        known = await read_former_names(backend, identity, txn.revision)
        if missing := [name for name in names if name not in known and name not in stored]:
            txn.put(key, encode(missing + stored))

    await backend.db.transact(None, build, reading=True)


async def read_contexts(backend: Backend, txn: TransactionBuilder, identity: int) -> list[int]:
    """Return the ids of an object's contexts, and require that it has no others at commit."""
    return [trailing_id(edge.key) for edge in await txn.get_prefix(backend.keys.edges_of(identity, EdgeCode.CONTEXTS))]


async def experiments_of(backend: Backend, txn: TransactionBuilder, identity: int) -> list[Context]:
    """Return an object's experiments, and require that it is not moved before the commit."""
    return list((await experiments_among(backend, await read_contexts(backend, txn, identity), txn.revision)).values())


async def read_artifact_uri(backend: Backend, run: Execution, revision: int) -> str:
    """Return the URI of the directory to which MLflow's clients upload a run's files."""
    return artifact_uri_of(run, await read_experiments(backend, run.id, revision))


async def read_experiment(backend: Backend, txn: TransactionBuilder, identity: int) -> Context:
    """Read an experiment, and require that it is unchanged at commit. Raises `NotFound`."""
    item = await txn.get(backend.keys.object(identity))
    found = None if item is None else decode_object(item)
    if not isinstance(found, Context) or found.type != EXPERIMENT:
        raise NotFound(f"there is no experiment {identity}")
    return found


async def ensure_experiment(backend: Backend, txn: TransactionBuilder, name: str, serial: int) -> int:
    """Return the id of the experiment with a name, which the transaction creates if there is none."""
    typedef = await backend.types.type_in(txn, "context", EXPERIMENT)
    if (item := await txn.peek(backend.keys.name(typedef.number, name))) is not None:
        return int(item.value)
    created = new_object(Context, typedef, serial, name=name)
    await backend.writer.create(txn, typedef, created)
    return created.id


async def write_experiment(backend: Backend, txn: TransactionBuilder, serial: int, **fields: Any) -> Context:
    """Write a new experiment with exactly these fields. Raises `AlreadyExists` for a taken name or external id."""
    typedef = await backend.types.type_in(txn, "context", EXPERIMENT)
    created = Context(id=typedef.number << SERIAL_BITS | serial, type=EXPERIMENT, **fields)
    await backend.writer.create(txn, typedef, created)
    return created


async def write_membership(backend: Backend, txn: TransactionBuilder, run: int, experiment: int) -> list[Context]:
    """Make an experiment the only one of a run. Returns those that it had."""
    former = await experiments_of(backend, txn, run)
    for key in (key for each in former for key in backend.keys.edge("member", run, each.id)):
        txn.delete(key)
    await backend.writer.link(txn, "member", run, experiment)
    return former


async def confirm_default(backend: Backend, txn: TransactionBuilder, run: int) -> None:
    """Make a run's implicit membership in ``default`` an ordinary one, because a caller has named that experiment."""
    for edge in await txn.get_prefix(backend.keys.edges_of(run, EdgeCode.CONTEXTS)):
        if edge.value.decode() == IMPLICIT_ROLE:
            await backend.writer.link(txn, "member", run, trailing_id(edge.key))
