"""Converts a backup to the initial contents of a new replica's state or, under a register protocol, of its log."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from pathlib import Path

from replica.consensus.interface import ProtocolSpec, Put, bounded_key, object_of
from replica.driver.manifest import META_TABLE
from replica.kv import quotas
from replica.kv.history_origin import extra_id_gap, origin_after
from replica.kv.long_keys import LongKeyStore
from replica.kv.objects import AtomicRegisters, PlainRegisters
from replica.kv.restore import restore, restore_objects
from replica.kv.store import Store
from replica.storage.log.records import RECOVERED_KEY, ForcedRecovery
from replica.storage.snapshots.backup import BackupError, BackupReader


class VerifiedBackup:
    """A backup file that was read to its end."""

    def __init__(self, path: Path) -> None:
        """Raises `BackupError`."""
        self.path = path
        self.hashed_keys = 0
        """The number of keys of which only a digest is known."""
        with BackupReader(path) as reader:
            self.header = header = reader.header
            self.revision = header.revision
            """The store's revision or, without a total order, the highest of any key."""
            for item in reader.items():
                if header.per_key:
                    self.revision = max(self.revision, item.mod_revision)
                    self.hashed_keys += header.is_hashed(item.key)
                if not 0 < item.create_revision <= item.mod_revision <= self.revision or item.version < 1:
                    raise reader.damage(f"key {item.key!r} has impossible revisions")
            self.footer = reader.footer


class Seed:
    """The contents of a backup, for one replica of the new ``cluster``."""

    def __init__(
        self, backup: VerifiedBackup, cluster: str, spec: ProtocolSpec, revision_gap: int, *, propose_gap: bool = False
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
        self._backup = backup
        self._spec = spec
        self._proposal = ForcedRecovery(cluster, revision_gap) if propose_gap and capabilities.total_order else None
        self.has_state = not capabilities.registers
        self.has_quotas = any(key == quotas.KEY for _, key, _ in header.records)

    def fill(self, store: Store) -> None:
        """Write the keys into an empty state. Requires `has_state`."""
        with BackupReader(self._backup.path) as reader:
            if not self._spec.capabilities.total_order:
                restore_objects(LongKeyStore(store), reader.items(), object_of)
                return
            restore(
                LongKeyStore(store),
                revision=self._backup.revision,
                items=merge(reader.header.system_keys, reader.items(), key=lambda item: item.key),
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
            registers = AtomicRegisters() if self._spec.capabilities.compare_and_set else PlainRegisters()
            with BackupReader(self._backup.path) as reader:
                for item in reader.items():
                    key = item.key if self._backup.header.is_hashed(item.key) else bounded_key(item.key)
                    yield Put(codec.table, key, codec.initial(registers.record_of(item)))
