"""Generates an example of every type that is sent or stored, from its declaration."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message as ProtobufMessage
from msgspec import inspect

from replica.consensus.codec import Codec
from replica.consensus.interface import Discard, Put
from replica.consensus.registry import available, find_protocol
from replica.driver import catch_up, manifest
from replica.kv import importer, leases, meta, operations, sessions
from replica.kv.auth import records as auth
from replica.kv.layout import Changes
from replica.node.cluster.upgrade import UpgradeState
from replica.storage import data_directory
from replica.storage.log import records
from replica.storage.log.envelope import Envelope
from replica.storage.log.wal import decode_groups, encode_groups
from replica.storage.snapshots import backup
from replica.storage.snapshots import format as snapshots
from replica.storage.state import generations
from replica.storage.upgrade import Hold, Holds
from replica.wire.v1 import admin_pb2, client_pb2, peer_pb2

DEPTH_MAX = 6
"""Below this nesting depth, containers are empty and optional fields are None."""

EPOCH = 7
KEY = b"\x00\x00\x00\x00\x00\x00\x00\x2a"


class Golden(msgspec.Struct, frozen=True):
    """One encoded type: its example as this release writes it, and the function that decodes it."""

    name: str
    data: bytes
    read: Callable[[bytes], Any]
    kind: Any = None
    """The msgspec struct, if it is one."""


def everything() -> Iterator[Golden]:
    """Yield all encoded types, each with a unique name."""
    yield from _protocols()
    yield from _structs("storage", _STORAGE)
    yield from _structs("kv", _STATE)
    yield from _operations()
    yield from _protobuf()
    stored = Envelope("log").enclose(EPOCH, KEY, b"body")
    yield Golden("storage/envelope", stored, lambda data: Envelope("log").open(KEY, data))
    writes = [Put("log", KEY, example(records.Incarnation)), Discard("log", b"", KEY)]
    yield Golden("storage/tail", encode_groups([writes]), decode_groups)
    holds = Holds(frozenset({Hold(2, "a" * 16)}), frozenset({Hold(2, "b" * 16)}))
    state = UpgradeState(
        replica=1, disk="disk", epoch=EPOCH, reconfiguring=True, release_level=3, advertised_level=2, holds=holds
    )
    yield Golden("node/UpgradeState", msgspec.msgpack.encode(state), msgspec.msgpack.Decoder(UpgradeState).decode)
    for kind in (data_directory.Identity, generations.StateMarker):
        yield Golden(
            f"storage/json/{kind.__name__}",
            msgspec.json.encode(example(kind)),
            msgspec.json.Decoder(kind).decode,
        )


_STORAGE: tuple[type[msgspec.Struct], ...] = (
    manifest.SnapshotManifest,
    catch_up.CatchUpBatch,
    records.StoredIdentity,
    records.Incarnation,
    records.Admission,
    records.PeerDisk,
    records.WalCheckpoint,
    snapshots.SnapshotHeader,
    snapshots.SnapshotFooter,
    backup.BackupHeader,
    backup.BackupFooter,
)

_STATE: tuple[type[msgspec.Struct], ...] = (
    Changes,
    sessions.Session,
    sessions._OwnedSession,
    auth.User,
    auth.Role,
    auth.Token,
    auth.Login,
    auth.ExternalUser,
    auth.Principal,
    importer.ImportState,
    leases.Lease,
    leases._Counters,
    meta._Meta,
    operations.KeyValue,
    operations.WatchBatch,
)


_RECORDED_AS: dict[type, str] = {
    manifest.SnapshotManifest: "Anchor",
    catch_up.CatchUpBatch: "News",
    records.WalCheckpoint: "TailMark",
}
"""Names in `golden.json` that differ from the class names."""


def _protocols() -> Iterator[Golden]:
    for name in available():
        spec = find_protocol(name)
        codec = Codec(spec)
        for kind in spec.messages:
            made = codec.encode(example(kind))
            yield Golden(f"{name}/message/{kind.__name__}", made, codec.decode_message, kind)
        for table, declared in sorted(spec.tables.items()):
            for record in declared if isinstance(declared, tuple) else (declared,):

                def read(data: bytes, table: str = table, codec: Codec = codec) -> Any:
                    return codec.decode_record(table, data)

                yield Golden(f"{name}/{table}/{record.__name__}", codec.encode(example(record)), read, record)


_CHOSEN: dict[type[msgspec.Struct], dict[str, Any]] = {
    operations.Compare: {"target": "value", "operand": b"operand"},
    operations.CompareAll: {"target": "value", "operand": b"operand"},
    operations.Block: {"fork": 0},
    **{
        kind: {"digest": "d" * 64}
        for kind in (
            auth.Token,
            operations.RevokeToken,
            operations.AddLogin,
            operations.AddOwnToken,
            operations.AddExternalLogin,
            operations.AddSignIn,
            operations.RemoveSignIn,
            operations.GetSignIn,
        )
    },
    **{
        kind: {"password_hash": f"{auth.PASSWORD_SCHEME}:{'a' * 32}:{'b' * 64}"}
        for kind in (operations.AddUser, operations.SetPassword, operations.SetOwnPassword)
    },
}
"""Explicit values for fields that depend on each other, or must match a pattern."""


def _structs(where: str, kinds: tuple[type[msgspec.Struct], ...]) -> Iterator[Golden]:
    for kind in kinds:
        decode = msgspec.msgpack.Decoder(kind).decode
        name = _RECORDED_AS.get(kind, kind.__name__)
        yield Golden(f"{where}/{name}", msgspec.msgpack.encode(example(kind)), decode, kind)


def _operations() -> Iterator[Golden]:
    for where, union in (("operation", operations.AnyOperation), ("result", operations.AnyResult)):
        decode = msgspec.msgpack.Decoder(union).decode
        for kind in union.__args__:
            made = msgspec.msgpack.encode(example(kind))
            yield Golden(f"kv/{where}/{kind.__name__}", made, decode, kind)


def _protobuf() -> Iterator[Golden]:
    for module in (peer_pb2, client_pb2, admin_pb2):
        for name in sorted(module.DESCRIPTOR.message_types_by_name):
            kind = getattr(module, name)
            message = _filled(kind())
            yield Golden(f"wire/{name}", message.SerializeToString(deterministic=True), kind.FromString)


def _filled(message: Any, depth: int = 0) -> Any:
    """Set every field of a message, and the first field of each oneof."""
    chosen: set[str] = set()
    for field in message.DESCRIPTOR.fields:
        if field.containing_oneof is not None:
            if field.containing_oneof.name in chosen:
                continue
            chosen.add(field.containing_oneof.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            is_text = field.message_type.fields_by_name["key"].type == field.TYPE_STRING
            getattr(message, field.name).update({"name": "value"} if is_text else {1: 2})
            continue
        value = _protobuf_value(message, field, depth)
        if value is None:
            continue
        if isinstance(value, ProtobufMessage):
            target = getattr(message, field.name)
            (target.add() if field.is_repeated else target).CopyFrom(value)
        elif field.is_repeated:
            getattr(message, field.name).append(value)
        else:
            setattr(message, field.name, value)
    return message


def _protobuf_value(message: Any, field: Any, depth: int) -> Any:
    match field.type:
        case FieldDescriptor.TYPE_MESSAGE:
            return None if depth > DEPTH_MAX else _filled(field.message_type._concrete_class(), depth + 1)
        case FieldDescriptor.TYPE_STRING:
            return field.name
        case FieldDescriptor.TYPE_BYTES:
            return field.name.encode()
        case FieldDescriptor.TYPE_BOOL:
            return True
        case FieldDescriptor.TYPE_DOUBLE:
            return 0.5
        case FieldDescriptor.TYPE_ENUM:
            return field.enum_type.values[-1].number
        case _:
            return 40 + field.number


# ----------------------------------------------------------------------------------------------- structs of msgspec


def example(kind: Any) -> Any:
    """Return a deterministic value of a type, with every struct field set and one item per container."""
    return _example(inspect.type_info(kind), "", 0)


def _example(kind: Any, name: str, depth: int) -> Any:
    match kind:
        case inspect.StructType():
            made = {field.name: _example(field.type, field.name, depth + 1) for field in kind.fields}
            return kind.cls(**{**made, **_CHOSEN.get(kind.cls, {})})
        case inspect.IntType():
            return max(3 if kind.ge is None else kind.ge, 3)
        case inspect.FloatType():
            return 0.5
        case inspect.BoolType():
            return True
        case inspect.StrType():
            return name or "text"
        case inspect.BytesType() | inspect.ByteArrayType() | inspect.MemoryViewType():
            return (name or "bytes").encode()
        case inspect.NoneType():
            return None
        case inspect.LiteralType():
            return kind.values[0]
        case inspect.EnumType():
            return next(iter(kind.cls))
        case inspect.RawType() | inspect.AnyType():
            return msgspec.Raw(msgspec.msgpack.encode(1))
        case inspect.ListType() | inspect.SetType() | inspect.FrozenSetType() | inspect.VarTupleType():
            items = [] if depth > DEPTH_MAX else [_example(kind.item_type, name, depth + 1)]
            makers = {inspect.ListType: list, inspect.SetType: set, inspect.FrozenSetType: frozenset}
            return makers.get(type(kind), tuple)(items)
        case inspect.TupleType():
            return tuple(_example(each, name, depth + 1) for each in kind.item_types)
        case inspect.DictType():
            key = _example(kind.key_type, name, depth + 1)
            return {} if depth > DEPTH_MAX else {key: _example(kind.value_type, name, depth + 1)}
        case inspect.UnionType():
            some = [each for each in kind.types if not isinstance(each, inspect.NoneType)]
            return None if depth > DEPTH_MAX and len(some) < len(kind.types) else _example(some[0], name, depth + 1)
        case _:
            raise TypeError(f"no example is known of {kind!r}")
