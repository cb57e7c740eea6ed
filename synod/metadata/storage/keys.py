"""The key layout of a metadata store, which ``docs/internals/metadata.md`` tabulates.

Ids are 16 hexadecimal digits, so keys sort in id order. A name of up to `PLAIN_BYTES_MAX` bytes appears literally after
``=``, a longer one as its SHA-256 after ``#``, so no name can collide with the hash of another.

A method named ``*_of`` returns the prefix or range of several keys. Only this package builds keys or takes them apart.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from typing import Any, Final

from synod.metadata.model import KINDS, REPEATED_NAMES, SERIAL_BITS, EdgeKind, TypeDef, Version
from synod.metadata.model.arguments import as_text, one_of
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.file_paths import GROUP_BYTES, FilePath, hash_path
from synod.metadata.storage.index_keys import encode_value, rank_of

LAYOUT_2: Final = 2
"""Adds metric summaries."""

LAYOUT_3: Final = 3
"""Adds metric rows and columns, the history of objects, and files that belong to one store."""

LAYOUT: Final = LAYOUT_3
"""The layout of a new store; incremented by any change other than an addition."""

FIRST_LAYOUT: Final = 1
"""The oldest supported layout. It lacks metric summaries. `legacy.migration` converts it."""

PREFIX_BYTES_MAX: Final = 40
PLAIN_BYTES_MAX: Final = 96

MLFLOW_WRITER: Final = (1 << 64) - 2
"""The writer number that all servers of MLflow's API share."""

MERGED_WRITER: Final = (1 << 64) - 3
"""The writer number of the summary of a metric's merged rows."""

CONVERTED: Final = b"0"
MERGED: Final = b"1"
"""After a metric's prefix, its two sequences of columns: from the chunks of earlier layouts, and from rows."""


class EdgeCode:
    """The codes in the keys of an object's edges, named for the neighbours that they lead to."""

    CONSUMERS: Final = b"di"
    INPUTS: Final = b"ui"
    OUTPUTS: Final = b"do"
    PRODUCERS: Final = b"uo"
    DEPENDENTS: Final = b"dd"
    DEPENDENCIES: Final = b"ud"
    CONTEXTS: Final = b"mc"
    MEMBERS: Final = b"mm"
    PARENT_CONTEXTS: Final = b"pp"
    CHILD_CONTEXTS: Final = b"pc"
    PARENT_RUN: Final = b"rw"
    CHILD_RUNS: Final = b"rp"

    UPSTREAM: Final = b"u"
    DOWNSTREAM: Final = b"d"
    """The prefixes of the codes that lineage follows in each direction."""


class ArchiveSection:
    """What follows `Keys.attempts_of`. Releases since 0.4.0 delete all such keys with their run."""

    ATTEMPTS: Final = b"a"
    CLAIMS: Final = b"c"
    DEFAULT_STEPS: Final = b"d"
    MARKER: Final = b"e"
    HIDDEN: Final = b"h"
    JOURNALS: Final = b"j"
    LATE: Final = b"l"
    MEDIA: Final = b"m"
    PARAMS: Final = b"p"
    SHARED: Final = b"s"
    LATER_VALUES: Final = b"v"


EDGE_CODES: Final[dict[EdgeKind, tuple[bytes, bytes]]] = {
    "input": (EdgeCode.CONSUMERS, EdgeCode.INPUTS),
    "output": (EdgeCode.OUTPUTS, EdgeCode.PRODUCERS),
    "dependency": (EdgeCode.DEPENDENTS, EdgeCode.DEPENDENCIES),
    "member": (EdgeCode.CONTEXTS, EdgeCode.MEMBERS),
    "parent": (EdgeCode.PARENT_CONTEXTS, EdgeCode.CHILD_CONTEXTS),
    "part": (EdgeCode.PARENT_RUN, EdgeCode.CHILD_RUNS),
}
"""The code of each kind of edge at its source and at its target."""

KIND_AT_SOURCE: Final = {code[0]: kind for kind, code in EDGE_CODES.items()}
KIND_AT_TARGET: Final = {code[1]: kind for kind, code in EDGE_CODES.items()}
ALIAS: Final = b"xa"
"""The edge code of an alias's back reference at its target."""

NONCE_BIT: Final = 1 << 63
"""Set in the random number that ends an audit record's key. Earlier releases put a serial number there."""

_FAMILY: Final = re.compile(rb"[DT]/\w/|[^DT]/")


def hexadecimal(number: int) -> bytes:
    return b"%016x" % number


def encode_text(text: str) -> bytes:
    """Encode a name for use in a key."""
    content = as_text("a name", text).encode()
    if len(content) <= PLAIN_BYTES_MAX:
        return b"=" + content
    return b"#" + hashlib.sha256(content).hexdigest().encode()


def _hash_field(field: str) -> bytes:
    return hashlib.sha256(field.encode()).hexdigest()[:12].encode()


def type_number(identity: int) -> int:
    """Return the number of an object's type, given its id."""
    return identity >> SERIAL_BITS


class Keys:
    """The keys of one metadata store, which all begin with ``prefix``."""

    def __init__(self, prefix: str) -> None:
        content = as_text("the prefix of a metadata store", prefix).encode()
        if not content or len(content) > PREFIX_BYTES_MAX or content.startswith(b"\x00"):
            raise InvalidValue(
                f"the prefix of a metadata store must have 1 to {PREFIX_BYTES_MAX} bytes, not {prefix!r}"
            )
        self.prefix = content
        self.layout = content + b"layout"
        self.serials = content + b"ids"
        self.type_numbers = content + b"types"
        self.types = content + b"t/"
        self.objects = content + b"o/"
        self.past_states = content + b"H/"
        self.names = content + b"n/"
        self.externals = content + b"x/"
        self.indexes = content + b"i/"
        self.edges = content + b"e/"
        self.assets = content + b"v/"
        self.asset_names = content + b"w/"
        self.versions = content + b"p/"
        self.renamings = content + b"l/"
        self.drafts = content + b"d/"
        self.aliases = content + b"s/"
        self.promotions = content + b"A/"
        self.tombstones = content + b"z/"
        self.running = content + b"q/"
        self.liveness = content + b"r/"
        self.fences = content + b"c/"
        self.registrations = content + b"F/"
        self.references = content + b"G/"
        self.releases = content + b"D/r/"
        self.condemnations = content + b"D/c/"
        self.retirements = content + b"D/u/"
        self.store_seed = content + b"D/seed"
        self.inheritance = content + b"D/inherited"
        self.protection = content + b"D/protected"
        self.views = content + b"D/v/"
        self.pins = content + b"P/"
        self.traces = content + b"T/t/"
        self.trace_ids = content + b"T/i/"
        self.trace_links = content + b"T/l/"
        self.trace_root = content + b"T/root"
        self.trace_terms = content + b"V/"
        self.deletions = content + b"k/"
        self.metrics = content + b"m/"
        self.rows = content + b"R/"
        self.name_lists = content + b"N/"
        self.tails = content + b"M/"
        self.sweep_mark = content + b"S/mark"
        self.sweep_lock = content + b"S/lock"
        self.columns = content + b"C/"
        self.envelopes = content + b"Y/"
        self.summaries = content + b"y/"
        self.summarised = content + b"summarised"
        self.tags = content + b"g/"
        self.values = content + b"j/"
        self.audit = content + b"a/"
        self.params = content + b"f/"
        self.cursors = content + b"b/"
        self.attempts = content + b"K/"
        self.stagings = content + b"u/"
        self.origins = content + b"h/"
        self.alias_stamps = self.origins + b"@"
        """They lie among the origins."""
        self.moves = self.origins + b">"
        self.unwritten = content + b"layout?"
        """A key that never exists."""

    def family(self, key: bytes) -> bytes:
        """The prefix above that a key has, such as ``objects``, or the key itself if it stands alone."""
        match = _FAMILY.match(key, len(self.prefix))
        return key[: match.end()] if match else key

    def fileless_families(self) -> tuple[bytes, ...]:
        """The prefixes of the large families that say nothing about which files the store needs."""
        points = (self.metrics, self.rows, self.name_lists, self.columns, self.envelopes, self.summaries)
        indexes = (self.values, self.indexes, self.names, self.externals, self.trace_ids, self.trace_terms)
        histories = (self.audit, self.past_states, self.attempts, self.cursors, self.origins)
        return (*points, *indexes, *histories, self.params, self.tags)

    def type(self, kind: str, name: str) -> bytes:
        return self.types_of(kind) + encode_text(name)

    def types_of(self, kind: str) -> bytes:
        return self.types + one_of(kind, "a kind", KINDS)[:1].encode()

    def object(self, identity: int) -> bytes:
        return self.objects + hexadecimal(identity)

    def past_states_of(self, identity: int) -> bytes:
        return self.past_states + hexadecimal(identity) + b"/"

    def past_state(self, identity: int, revision: int) -> bytes:
        return self.past_states_of(identity) + hexadecimal(revision)

    def objects_of(self, number: int) -> tuple[bytes, bytes]:
        return type_range(self.objects, number)

    def name(self, number: int, name: str) -> bytes:
        return self.names + b"%04x/" % number + encode_text(name)

    def name_entry(self, typedef: TypeDef, name: str, identity: int) -> bytes:
        """The key that maps an object's name to its id. If names may repeat, it ends with the id."""
        if typedef.name in REPEATED_NAMES:
            return self.shared_name(typedef.number, name) + hexadecimal(identity)
        return self.name(typedef.number, name)

    def shared_name(self, number: int, name: str) -> bytes:
        """The prefix of the objects that share a name, in a type whose names may repeat."""
        return self.name(number, name) + b"\x00"

    def external(self, external_id: str) -> bytes:
        return self.externals + encode_text(external_id)

    def index(self, number: int, field: str) -> bytes:
        """The prefix of a property index."""
        return self.indexes + b"%04x/" % number + _hash_field(field) + b"/"

    def index_entry(self, number: int, field: str, value: Any, identity: int) -> bytes:
        return self.index(number, field) + encode_value(value) + hexadecimal(identity)

    def edge(self, kind: EdgeKind, source: int, target: int) -> tuple[bytes, bytes]:
        """The keys of an edge at its source and at its target."""
        there, back = EDGE_CODES[kind]
        return self.edge_at(source, there, target), self.edge_at(target, back, source)

    def edge_at(self, identity: int, code: bytes, other: int) -> bytes:
        return self.edges_of(identity, code) + hexadecimal(other)

    def edge_code(self, key: bytes) -> bytes:
        """The code in the key of an edge, or `ALIAS`."""
        begin = len(self.edges) + 17
        return key[begin : begin + 2]

    def edges_of(self, identity: int, code: bytes = b"") -> bytes:
        """The prefix of a node's edges: all, or those whose code starts with ``code``."""
        return self.edges + hexadecimal(identity) + b"/" + code

    def alias_at(self, identity: int, alias: str) -> bytes:
        """The back reference from an alias's target to the alias."""
        return self.edges_of(identity, ALIAS) + encode_text(alias)

    def asset(self, identity: int) -> bytes:
        return self.assets + hexadecimal(identity)

    def asset_name(self, name: str) -> bytes:
        return self.asset_names + encode_text(name)

    def renaming(self, asset: int) -> bytes:
        """Marks an asset whose versions and aliases may still have its previous name."""
        return self.renamings + hexadecimal(asset)

    def version(self, asset: int, version: Version) -> bytes:
        return self.version_list(asset) + b"%09d.%09d.%09d" % (version.schema, version.revision, version.patch)

    def parse_version(self, key: bytes) -> Version | None:
        return Version.parse(key[len(self.versions) + 17 :].decode())

    def version_list(self, asset: int) -> bytes:
        """The prefix of an asset's published versions."""
        return self.versions + hexadecimal(asset) + b"/"

    def draft(self, asset: int, identity: int) -> bytes:
        return self.drafts_of(asset) + hexadecimal(identity)

    def drafts_of(self, asset: int) -> bytes:
        return self.drafts + hexadecimal(asset) + b"/"

    def alias(self, alias: str) -> bytes:
        return self.aliases + encode_text(alias)

    def stage_stamp(self, identity: int, stage: str = "") -> bytes:
        """The last request for the stage of a version, or for one stage of a model."""
        return self.origins + b"#" + hexadecimal(identity) + stage.encode()

    def alias_stamp(self, alias: str) -> bytes:
        return self.alias_stamps + encode_text(alias)

    def aliases_starting(self, text: str) -> list[bytes]:
        """Prefixes that cover the aliases that start with a text, and all aliases that are hashed."""
        return [self.aliases + b"=" + text.encode()[:PLAIN_BYTES_MAX], self.aliases + b"#"]

    def promotions_of(self, asset: int) -> bytes:
        """The prefix of the histories of an asset's aliases and stages. Those of other aliases are under asset 0."""
        return self.promotions + hexadecimal(asset) + b"/"

    def promotion_history(self, asset: int, name: str, *, is_stage: bool) -> bytes:
        """The prefix of the moves of one alias or stage."""
        return self.promotions_of(asset) + (b"s" if is_stage else b"a") + encode_text(name) + b"\x00"

    def promotion(self, history: bytes, hint: int) -> bytes:
        """One move; ``hint`` is the revision that its transaction read."""
        return history + hexadecimal(hint)

    def tombstone(self, identity: int) -> bytes:
        """Marks an object as purged."""
        return self.tombstones + hexadecimal(identity)

    def run_markers(self, identity: int) -> tuple[bytes, bytes]:
        """The key that marks an execution as running, and its liveness key, which expires with its lease."""
        return self.running + hexadecimal(identity), self.liveness + hexadecimal(identity)

    def fence(self, identity: int) -> bytes:
        """Marks an execution as resumed. Its revision is the fencing token."""
        return self.fences + hexadecimal(identity)

    def move(self, run: int) -> bytes:
        """Marks a run whose belongings may still be in the experiment that it has left."""
        return self.moves + hexadecimal(run)

    def deletion(self, identity: int) -> bytes:
        """Marks a deleted object whose related keys may still exist."""
        return self.deletions + hexadecimal(identity)

    def registration(self, path: FilePath) -> bytes:
        return self.registrations + path.group + hash_path(path.inner)

    def release(self, path: FilePath) -> bytes:
        return self.releases + path.group + hash_path(path.inner)

    def reference(self, group: bytes, artifact: int) -> bytes:
        return self.references_of(group) + hexadecimal(artifact)

    def references_of(self, group: bytes) -> bytes:
        return self.references + group

    def file_records_of(self, group: bytes) -> list[bytes]:
        """The prefixes of a file group's registrations, releases and references."""
        return [self.registrations + group, self.releases + group, self.references + group]

    def file_group(self, key: bytes) -> bytes:
        """The group in the key of a registration, release or reference."""
        return key[len(self.family(key)) :][:GROUP_BYTES]

    def condemnation(self, group: bytes) -> bytes:
        return self.condemnations + group

    def retirement(self, path: FilePath) -> bytes:
        return self.retirements_in(path) + hash_path(path.inner)

    def retirements_in(self, path: FilePath) -> bytes:
        """The prefix of the retired paths in a group's directory. A restore may give one group several directories."""
        return self.retirements + hash_path(path.directory)

    def view(self, name: str) -> bytes:
        """A page of the console that was saved under a name."""
        return self.views + encode_text(name)

    def pin(self, lease: int) -> bytes:
        return self.pins + hexadecimal(lease)

    def metrics_of(self, owner: int) -> bytes:
        return self.metrics + hexadecimal(owner) + b"/"

    def metric(self, owner: int, name: str, window: int | None = None) -> bytes:
        """The prefix of a metric's points: all, or those of one window."""
        begin = self.metrics_of(owner) + encode_text(name) + b"\x00"
        if window is None:
            return begin
        # Negative windows sort first, in ascending order.
        return begin + (b"%013x/" % window if window >= 0 else b"-%012x/" % ((1 << 48) + window))

    def row(self, owner: int, writer: int, sequence: int, part: int) -> bytes:
        """A row of points. Its numbers are binary, because a replica holds six copies of the key until compaction."""
        size = (sequence.bit_length() + 7) // 8
        return self.rows_of(owner) + writer.to_bytes(8) + size.to_bytes() + sequence.to_bytes(size) + b"%x" % part

    def row_writer(self, key: bytes) -> int:
        begin = len(self.rows) + 17
        return int.from_bytes(key[begin : begin + 8])

    def rows_of(self, owner: int) -> bytes:
        return self.rows + hexadecimal(owner) + b"/"

    def name_list(self, owner: int, digest: bytes) -> bytes:
        return self.name_lists_of(owner) + digest

    def name_lists_of(self, owner: int) -> bytes:
        return self.name_lists + hexadecimal(owner) + b"/"

    def tail_summary(self, owner: int) -> bytes:
        """It lies among the name lists, whose digests are longer, so that release 0.4 deletes it with its object."""
        return self.name_lists_of(owner) + b"summary"

    def tail(self, owner: int) -> bytes:
        """The total weight of an object's rows."""
        return self.tails + hexadecimal(owner)

    def columns_of(self, owner: int, name: str | None = None) -> bytes:
        begin = self.columns + hexadecimal(owner) + b"/"
        return begin if name is None else begin + encode_text(name) + b"\x00"

    def sequence(self, owner: int, name: str, origin: bytes) -> bytes:
        """The prefix of a metric's columns that are `CONVERTED`, or `MERGED`."""
        return self.columns_of(owner, name) + origin

    def metric_in(self, key: bytes) -> bytes:
        """The part of the key of a chunk, column or summary that identifies its owner and metric."""
        return key[len(self.metrics) :].partition(b"\x00")[0]

    def envelope(self, sequence: bytes) -> bytes:
        """The envelope of the sequence of columns with this prefix."""
        return self.envelopes + sequence[len(self.columns) :]

    def summary(self, owner: int, name: str, writer: int) -> bytes:
        return self.summaries_of(owner, name) + hexadecimal(writer)

    def summaries_of(self, owner: int, name: str | None = None) -> bytes:
        return self.summaries_of_all([owner], [name])[0]

    def summaries_of_all(self, owners: Iterable[int], names: Iterable[str | None]) -> list[bytes]:
        """The prefix of each owner's summaries of each metric, or for None of all its metrics."""
        ends = [b"/" if name is None else b"/" + encode_text(name) + b"\x00" for name in names]
        return [self.summaries + hexadecimal(owner) + end for owner in owners for end in ends]

    def tag(self, owner: int, name: str) -> bytes:
        return self.tags_of(owner) + encode_text(name)

    def tags_of(self, owner: int) -> bytes:
        return self.tags + hexadecimal(owner) + b"/"

    def param(self, owner: int, name: str) -> bytes:
        return self.params_of(owner) + encode_text(name)

    def params_of(self, owner: int) -> bytes:
        return self.params + hexadecimal(owner) + b"/"

    def cursor(self, owner: int, writer: int) -> bytes:
        """The committed position in one writer's spool log."""
        return self.cursors_of(owner) + hexadecimal(writer)

    def cursors_of(self, owner: int) -> bytes:
        return self.cursors + hexadecimal(owner) + b"/"

    def attempts_of(self, owner: int) -> bytes:
        return self.attempts + hexadecimal(owner) + b"/"

    def attempt(self, owner: int, key: str) -> bytes:
        """One attempt of a run, by the key of its spool."""
        return self.archive(owner, ArchiveSection.ATTEMPTS) + key.encode()

    def archive(self, owner: int, section: bytes) -> bytes:
        """The prefix of an `ArchiveSection` of a run, or a key that is given relative to its attempts."""
        return self.attempts_of(owner) + section

    def relative_to_archive(self, key: bytes) -> bytes:
        """The inverse of `archive`."""
        return key[len(self.attempts_of(0)) :]

    def sync_lock(self, run: int | str) -> bytes:
        """Held while a spool is uploaded that names its run by this id or external id."""
        return self.prefix + b"S/sync/" + str(run).encode()

    def rank_claims(self, owner: int, rank: int) -> bytes:
        """The prefix of the processes that have joined a run's attempts with this rank."""
        return self.attempts_of(owner) + b"r" + hexadecimal(rank)

    def rank_claim(self, owner: int, rank: int, attempt: str) -> bytes:
        """The process that has joined one attempt, by the key of its spool, with this rank."""
        return self.rank_claims(owner, rank) + attempt.encode()

    def staging(self, owner: int) -> bytes:
        """The list of keys that a run has staged for outputs it has not yet published."""
        return self.stagings + hexadecimal(owner)

    def value_index(self, number: int, field: str) -> bytes:
        """The prefix of the index of a tag or a metric statistic, for one type."""
        return self.values + b"%04x/" % number + _hash_field(field) + b"/"

    def value_entry(self, field: str, value: Any, owner: int, writer: int = 0) -> bytes:
        """An entry of such an index. Each writer has its own entries, so it never removes another's."""
        begin = self.value_index(type_number(owner), field)
        return begin + encode_value(value) + hexadecimal(owner) + hexadecimal(writer)

    def number_entries(self, numbers: Iterable[tuple[str, float]], owner: int, writer: int) -> list[bytes]:
        """The `value_entry` of each field and number, without repeating what they share."""
        begin, end = self.values + b"%04x/" % type_number(owner), b"%016x%016x" % (owner, writer)
        return [b"%b%b/n%016x%b" % (begin, _hash_field(field), rank_of(value), end) for field, value in numbers]

    def tagged_with(self, number: int, name: str, value: str) -> bytes:
        """The prefix of the index entries of a type's objects that have a tag with this value."""
        return self.value_index(number, f"tag:{name}") + encode_value(value)

    def spool(self, key: str) -> bytes:
        """Maps the key of a spool to the id of the run that it was uploaded to. It outlives that run."""
        return self.origin("spool", key)

    def origin(self, source: str, identity: str) -> bytes:
        """Maps an object's id in the source of an import to its id here."""
        return self.origins + encode_text(f"{source}:{identity}")

    def provenance(self, identity: int) -> bytes:
        """What an import knew about an object."""
        return self.origin("object", str(identity))

    def former_names(self, identity: int) -> bytes:
        """The names that an experiment had in the sources of imports."""
        return self.origin("former names", str(identity))

    def name_release(self, name: str) -> bytes:
        """When the asset with this name was last renamed or deleted, in ms. A late sync reads it."""
        return self.origin("released name", name)

    def copies(self, uid: str) -> bytes:
        """Maps the uid of imported objects to their ids here."""
        return self.origin("uid", uid)

    def upgrade_step(self, name: str) -> bytes:
        """The progress of one step of the upgrade to layout 3."""
        return self.prefix + b"U/" + encode_text(name)

    def audit_record(self, hint: int, identity: int) -> bytes:
        """An audit record; ``hint`` is a revision before its commit."""
        return self.audit + hexadecimal(hint) + hexadecimal(identity)


def id_range(prefix: bytes, first: int, last: int) -> tuple[bytes, bytes]:
    """Return the range of the keys in which an id from ``first`` to before ``last`` follows a prefix."""
    return prefix + hexadecimal(first), prefix + hexadecimal(last)


def type_range(prefix: bytes, number: int) -> tuple[bytes, bytes]:
    """Like `id_range`, for all ids of a type."""
    return id_range(prefix, number << SERIAL_BITS, (number + 1) << SERIAL_BITS)


def type_prefix(prefix: bytes, number: int) -> bytes:
    """Return the common start of the keys in which an id of a type follows a prefix."""
    return prefix + hexadecimal(number << SERIAL_BITS)[: -SERIAL_BITS // 4]


def plain_name(key: bytes) -> str:
    """Return the name or external id that ends a key; empty if it is hashed."""
    return key.partition(b"/=")[2].decode(errors="replace")


def leading_id(prefix: bytes, key: bytes) -> int:
    """Return the id that follows a prefix in a key."""
    return int(key[len(prefix) :][:16], 16)


def trailing_id(key: bytes) -> int:
    """Return the id at the end of a key."""
    return int(key[-16:], 16)


def validate_text(what: str, text: object, bytes_max: int) -> str:
    """Return ``text`` if it is a valid name. Raises `InvalidValue`."""
    text = as_text(what, text)
    size = len(text.encode())
    if not 0 < size <= bytes_max or "\x00" in text:
        raise InvalidValue(
            f"{what} must have 1 to {bytes_max} bytes and no zero byte, not {text[:40]!r} ({size} bytes)"
        )
    return text
