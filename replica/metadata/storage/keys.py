"""Where everything is kept; the layout itself is told in the package's text.

Ids are sixteen hexadecimal digits, so that their order is that of the keys. Names stand in keys as they are up to
`PLAIN_BYTES_MAX` bytes, behind ``=``; longer ones as their SHA-256, behind ``#``. Both are injective, and no name can
look like the hash of another.
"""

from __future__ import annotations

import hashlib
import math
import struct
from typing import Any, Final

from replica.metadata.arguments import as_text, one_of
from replica.metadata.errors import InvalidValue
from replica.metadata.model import KINDS, REPEATED_NAMES, SERIAL_BITS, EdgeKind, TypeDef, Version

LAYOUT: Final = 2
"""The version of this layout; raised when it changes otherwise than by additions."""

FIRST_LAYOUT: Final = 1
"""Whose stores are used as they are. They lack summaries of metrics, which the first question about those brings."""

PREFIX_BYTES_MAX: Final = 40
PLAIN_BYTES_MAX: Final = 96
"""Names up to so many bytes stand in keys as they are."""

INDEXED_BYTES_MAX: Final = 64
"""Text counts in an index with its first bytes; find checks the objects themselves."""

WINDOW_STEPS: Final = 4096
"""Points of a metric are kept in chunks that do not cross multiples of this."""

EDGE_CODES: Final[dict[EdgeKind, tuple[bytes, bytes]]] = {
    "input": (b"di", b"ui"),
    "output": (b"do", b"uo"),
    "dependency": (b"dd", b"ud"),
    "member": (b"mc", b"mm"),
    "parent": (b"pp", b"pc"),
    "part": (b"rw", b"rp"),
}
"""How an edge stands at its source, and at its target. ``d`` and ``u`` run down and up the lineage."""

KIND_AT_SOURCE: Final = {code[0]: kind for kind, code in EDGE_CODES.items()}
KIND_AT_TARGET: Final = {code[1]: kind for kind, code in EDGE_CODES.items()}
ALIAS: Final = b"xa"
"""An alias that points at a node, as it stands at the node."""


def hexadecimal(number: int) -> bytes:
    """A number of up to 64 bits in a key."""
    return b"%016x" % number


def encode_text(text: str) -> bytes:
    """A name in a key."""
    content = as_text("a name", text).encode()
    if len(content) <= PLAIN_BYTES_MAX:
        return b"=" + content
    return b"#" + hashlib.sha256(content).hexdigest().encode()


def type_number(identity: int) -> int:
    """Which type an object has, from its id."""
    return identity >> SERIAL_BITS


def encode_number(value: float) -> bytes:
    """A number such that the order of bytes is that of numbers. Integers beyond 2**53 share places."""
    try:
        number = float(value) + 0.0
    except OverflowError:
        number = math.inf if value > 0 else -math.inf
    (bits,) = struct.unpack(">Q", struct.pack(">d", number))
    bits = bits ^ 0xFFFF_FFFF_FFFF_FFFF if bits >> 63 else bits | 1 << 63
    return b"%016x" % bits


def encode_value(value: Any) -> bytes:
    """A property's value in an index, in the order of values."""
    if isinstance(value, bool):
        return b"b1" if value else b"b0"
    if isinstance(value, int | float):
        return b"n" + encode_number(value)
    assert isinstance(value, str)
    return b"s" + value.encode("utf-8", "surrogatepass")[:INDEXED_BYTES_MAX] + b"\x00"


class Keys:
    """The keys of one metadata store, which all begin with ``prefix``."""

    def __init__(self, prefix: str) -> None:
        content = as_text("the prefix of a metadata store", prefix).encode()
        if not content or len(content) > PREFIX_BYTES_MAX or content.startswith(b"\x00"):
            raise InvalidValue(f"the prefix of a metadata store has 1 to {PREFIX_BYTES_MAX} bytes, not {prefix!r}")
        self.prefix = content
        self.layout = content + b"layout"
        self.serials = content + b"ids"
        self.type_numbers = content + b"types"
        self.types = content + b"t/"
        self.objects = content + b"o/"
        self.names = content + b"n/"
        self.externals = content + b"x/"
        self.indexes = content + b"i/"
        self.edges = content + b"e/"
        self.assets = content + b"v/"
        self.asset_names = content + b"w/"
        self.versions = content + b"p/"
        self.drafts = content + b"d/"
        self.aliases = content + b"s/"
        self.tombstones = content + b"z/"
        self.running = content + b"q/"
        self.liveness = content + b"r/"
        self.fences = content + b"c/"
        self.deletions = content + b"k/"
        self.metrics = content + b"m/"
        self.summaries = content + b"y/"
        self.summarised = content + b"summarised"
        self.tags = content + b"g/"
        self.values = content + b"j/"
        self.audit = content + b"a/"
        self.params = content + b"f/"
        self.cursors = content + b"b/"
        self.stagings = content + b"u/"

    def type(self, kind: str, name: str) -> bytes:
        """A type's definition."""
        return self.types + one_of(kind, "a kind", KINDS)[:1].encode() + encode_text(name)

    def object(self, identity: int) -> bytes:
        """An object."""
        return self.objects + hexadecimal(identity)

    def objects_of(self, number: int) -> tuple[bytes, bytes]:
        """The interval of a type's objects."""
        return self.object(number << SERIAL_BITS), self.object((number + 1) << SERIAL_BITS)

    def name(self, number: int, name: str) -> bytes:
        """Whose name it is, among those of a type."""
        return self.names + b"%04x/" % number + encode_text(name)

    def name_entry(self, typedef: TypeDef, name: str, identity: int) -> bytes:
        """The key that records an object's name. Where names may repeat, it ends with the id."""
        if typedef.name in REPEATED_NAMES:
            return self.shared_name(typedef.number, name) + hexadecimal(identity)
        return self.name(typedef.number, name)

    def shared_name(self, number: int, name: str) -> bytes:
        """The prefix of the objects that share a name, in a type whose names may repeat."""
        return self.name(number, name) + b"\x00"

    def external(self, external_id: str) -> bytes:
        """Whose external id it is."""
        return self.externals + encode_text(external_id)

    def index(self, number: int, field: str) -> bytes:
        """Where the entries of one indexed field begin."""
        return self.indexes + b"%04x/" % number + hashlib.sha256(field.encode()).hexdigest()[:12].encode() + b"/"

    def index_entry(self, number: int, field: str, value: Any, identity: int) -> bytes:
        """One entry of an index."""
        return self.index(number, field) + encode_value(value) + hexadecimal(identity)

    def edge(self, kind: EdgeKind, source: int, target: int) -> tuple[bytes, bytes]:
        """An edge as it stands at its source and at its target."""
        there, back = EDGE_CODES[kind]
        return (
            self.edges_of(source, there) + hexadecimal(target),
            self.edges_of(target, back) + hexadecimal(source),
        )

    def edges_of(self, identity: int, code: bytes = b"") -> bytes:
        """Where the edges of a node begin: all, those with a letter, or those of one kind."""
        return self.edges + hexadecimal(identity) + b"/" + code

    def alias_at(self, identity: int, alias: str) -> bytes:
        """An alias, as it stands at the node that it points at."""
        return self.edges_of(identity, ALIAS) + encode_text(alias)

    def asset(self, identity: int) -> bytes:
        """An asset."""
        return self.assets + hexadecimal(identity)

    def asset_name(self, name: str) -> bytes:
        """Which asset has the name."""
        return self.asset_names + encode_text(name)

    def version(self, asset: int, version: Version) -> bytes:
        """A published version of an asset."""
        return self.version_list(asset) + b"%09d.%09d.%09d" % (version.schema, version.revision, version.patch)

    def version_list(self, asset: int) -> bytes:
        """Where the published versions of an asset begin."""
        return self.versions + hexadecimal(asset) + b"/"

    def draft(self, asset: int, identity: int) -> bytes:
        """A draft of an asset."""
        return self.drafts_of(asset) + hexadecimal(identity)

    def drafts_of(self, asset: int) -> bytes:
        """Where the drafts of an asset begin."""
        return self.drafts + hexadecimal(asset) + b"/"

    def alias(self, alias: str) -> bytes:
        """Where an alias points."""
        return self.aliases + encode_text(alias)

    def tombstone(self, identity: int) -> bytes:
        """That an object was purged."""
        return self.tombstones + hexadecimal(identity)

    def run_markers(self, identity: int) -> tuple[bytes, bytes]:
        """That an execution is running, and that it lives (the second key lives with its lease)."""
        return self.running + hexadecimal(identity), self.liveness + hexadecimal(identity)

    def fence(self, identity: int) -> bytes:
        """That an execution was resumed; its revision tells the turns apart."""
        return self.fences + hexadecimal(identity)

    def deletion(self, identity: int) -> bytes:
        """That an object was deleted, and some of what stood beside it may still be there."""
        return self.deletions + hexadecimal(identity)

    def metrics_of(self, owner: int) -> bytes:
        """Where the points of an object begin."""
        return self.metrics + hexadecimal(owner) + b"/"

    def metric(self, owner: int, name: str, window: int | None = None) -> bytes:
        """Where the points of a metric begin, those of one window, if that is given."""
        begin = self.metrics + hexadecimal(owner) + b"/" + encode_text(name) + b"\x00"
        if window is None:
            return begin
        # Negative ones stand before the others, and the lower before the higher.
        return begin + (b"%013x/" % window if window >= 0 else b"-%012x/" % ((1 << 48) + window))

    def summary(self, owner: int, name: str, writer: int) -> bytes:
        """What one writer's points of a metric come to."""
        return self.summaries_of(owner, name) + hexadecimal(writer)

    def summaries_of(self, owner: int, name: str | None = None) -> bytes:
        """Where the summaries of an object's metrics begin, or those of one."""
        begin = self.summaries + hexadecimal(owner) + b"/"
        return begin if name is None else begin + encode_text(name) + b"\x00"

    def tag(self, owner: int, name: str) -> bytes:
        """A tag of an object."""
        return self.tags_of(owner) + encode_text(name)

    def tags_of(self, owner: int) -> bytes:
        """Where the tags of an object begin."""
        return self.tags + hexadecimal(owner) + b"/"

    def param(self, owner: int, name: str) -> bytes:
        """A parameter of a run."""
        return self.params_of(owner) + encode_text(name)

    def params_of(self, owner: int) -> bytes:
        """The prefix of a run's parameters."""
        return self.params + hexadecimal(owner) + b"/"

    def cursor(self, owner: int, writer: int) -> bytes:
        """How much of one writer's spool has been committed."""
        return self.cursors_of(owner) + hexadecimal(writer)

    def cursors_of(self, owner: int) -> bytes:
        """The prefix of a run's spool cursors."""
        return self.cursors + hexadecimal(owner) + b"/"

    def staging(self, owner: int) -> bytes:
        """The list of keys that a run has staged for outputs it has not yet published."""
        return self.stagings + hexadecimal(owner)

    def value_index(self, number: int, field: str) -> bytes:
        """Where the index of a tag or of a figure of a metric begins, for the objects of a type."""
        return self.values + b"%04x/" % number + hashlib.sha256(field.encode()).hexdigest()[:12].encode() + b"/"

    def value_entry(self, field: str, value: Any, owner: int, writer: int = 0) -> bytes:
        """One entry of it. Writers have entries of their own, so that none removes another's."""
        begin = self.value_index(type_number(owner), field)
        return begin + encode_value(value) + hexadecimal(owner) + hexadecimal(writer)

    def audit_record(self, hint: int, identity: int) -> bytes:
        """A record of the audit trail."""
        return self.audit + hexadecimal(hint) + hexadecimal(identity)


def trailing_id(key: bytes) -> int:
    """The id at the end of a key."""
    return int(key[-16:], 16)


def validate_text(what: str, text: object, bytes_max: int) -> str:
    """``text``, if it may be a name. Raises `InvalidValue`."""
    text = as_text(what, text)
    size = len(text.encode())
    if not 0 < size <= bytes_max or "\x00" in text:
        raise InvalidValue(f"{what} has 1 to {bytes_max} bytes and no zero byte, not {text[:40]!r} ({size} bytes)")
    return text
