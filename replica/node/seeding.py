"""Converts a backup to the initial contents of a new replica's state or, under a register protocol, of its log."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from operator import attrgetter
from pathlib import Path

from replica.consensus.interface import ProtocolSpec, Put, bounded_key, object_of
from replica.driver.manifest import META_TABLE
from replica.kv import quotas
from replica.kv.history_origin import extra_id_gap, origin_after
from replica.kv.long_keys import LongKeyStore
from replica.kv.operations import KeyValue
from replica.kv.restore import ImpossibleRevisions, check_revisions, restore
from replica.kv.store import Store
from replica.storage.log.records import RECOVERED_KEY, ForcedRecovery
from replica.storage.snapshots.backup import BackupError, BackupFooter, BackupReader
from replica.system.garbage import gc_disabled


class BackupFile:
    """A backup file, and the facts that a restore needs before it writes."""

    def __init__(self, path: Path) -> None:
        """Read the header or, without a total order, the whole file. Raises `BackupError`."""
        self.path = path
        self.hashed_keys = 0
        """The number of keys of which only a digest is known."""
        self._footer: BackupFooter | None = None
        with BackupReader(path) as reader:
            self.header = reader.header
        self.revision = self.header.revision
        """The store's revision or, without a total order, the highest of any key."""
        if self.header.per_key:
            self.verify()

    def verify(self) -> BackupFooter:
        """Read the file to its end, unless that has been done. Raises `BackupError`."""
        if self._footer is None:
            with _reading(self.path) as reader:
                for page in reader.pages():
                    for item in page if self.header.per_key else ():
                        self.revision = max(self.revision, item.mod_revision)
                        self.hashed_keys += self.header.is_hashed(item.key)
                    check_revisions(page, self.revision)
                self._footer = reader.footer
        return self._footer


@contextmanager
def _reading(path: Path) -> Iterator[BackupReader]:
    with BackupReader(path) as reader:
        try:
            yield reader
        except ImpossibleRevisions as error:
            raise reader.damage(str(error)) from None


class Seed:
    """The contents of a backup, for one replica of the new ``cluster``."""

    def __init__(
        self, backup: BackupFile, cluster: str, spec: ProtocolSpec, revision_gap: int, *, propose_gap: bool = False
    ) -> None:
        """Raises `BackupError` if the protocol cannot hold everything in the backup.

        All replicas need the same ``revision_gap``, unless ``propose_gap`` leaves it to the first leader, as after a
        forced recovery.
        """
        header, capabilities = backup.header, spec.capabilities
        if header.cluster == cluster:
            raise BackupError(
                f"{backup.path} was taken from cluster {cluster!r}, and a restored cluster needs a new identity: "
                "choose another cluster name"
            )
        if not capabilities.total_order and (header.leases or header.records):
            raise BackupError(
                f"protocol {spec.name!r} orders by object, and would drop the backup's leases, users or quotas: "
                "use one with a total order, for example multipaxos or raft"
            )
        if capabilities.registers and spec.register_codec is None:
            raise BackupError(f"protocol {spec.name!r} declares no register_codec: use another one")
        if backup.hashed_keys and (capabilities.compare_and_set or not capabilities.registers):
            raise BackupError(
                f"{header.protocol} stored only digests of {backup.hashed_keys} long keys, which {spec.name} could "
                f"not look up: restore under {header.protocol}"
            )
        try:
            extra_ids = extra_id_gap(backup.revision, revision_gap)
            self._origin = origin_after(backup.revision, revision_gap, cluster, extra_ids)
        except ValueError as error:
            raise BackupError(str(error)) from None
        if not capabilities.total_order:
            backup.verify()  # only `restore` checks the revisions itself
        self._backup = backup
        self._spec = spec
        self._proposal = ForcedRecovery(cluster, revision_gap) if propose_gap and capabilities.total_order else None
        self.has_state = not capabilities.registers
        self.has_quotas = any(key == quotas.KEY for _, key, _ in header.records)

    def fill(self, store: Store) -> None:
        """Write the keys into an empty state. Requires `has_state`. Raises `BackupError` if the file is damaged."""
        with _reading(self._backup.path) as reader, gc_disabled():
            if not self._spec.capabilities.total_order:
                from replica.kv.objects.restore import restore_objects  # the state machines are slow to import

                restore_objects(LongKeyStore(store), reader.items(), object_of)
                return
            restore(
                LongKeyStore(store),
                revision=self._backup.revision,
                pages=_merge_into_pages(reader.header.system_keys, reader.pages()),
                leases=reader.header.leases,
                key_bound_leases=frozenset(reader.header.key_bound_leases),
                settings=reader.header.records,
                origin=None if self._proposal else self._origin,
            )

    def log_writes(self) -> Iterator[Put]:
        """Yield the records that the log starts with."""
        if self._proposal is not None:
            yield Put(META_TABLE, RECOVERED_KEY, self._proposal)
        if (codec := self._spec.register_codec) is not None:
            from replica.kv.objects import AtomicRegisters, PlainRegisters

            registers = AtomicRegisters() if self._spec.capabilities.compare_and_set else PlainRegisters()
            with BackupReader(self._backup.path) as reader:
                for item in reader.items():
                    key = item.key if self._backup.header.is_hashed(item.key) else bounded_key(item.key)
                    yield Put(codec.table, key, codec.initial(registers.record_of(item)))


def _merge_into_pages(items: Sequence[KeyValue], pages: Iterable[list[KeyValue]]) -> Iterator[Sequence[KeyValue]]:
    """Add a few ascending items to ascending pages."""
    key_of = attrgetter("key")
    for page in filter(None, pages):
        due = bisect_left(items, page[-1].key, key=key_of)
        yield sorted([*items[:due], *page], key=key_of) if due else page
        items = items[due:]
    yield items
