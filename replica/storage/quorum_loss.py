"""Manual recovery from permanent quorum loss: turns the surviving replicas into a new cluster.

This is the equivalent of etcd's ``--force-new-cluster`` and Consul's ``peers.json``. Each survivor's configuration is
rewritten to contain only the survivors. Their logs are kept, and the next leader recovers and decides whatever any of
them has accepted, as after a crash. Only writes that no survivor has on disk are lost. Their number is unknown, and
some may have been acknowledged.

The new leader needs a reply from every survivor. Otherwise a quorum of them could decide a different value for a slot
that another survivor has already applied. So a phase-1 quorum must need every survivor, which allows two under majority
quorums. Further replicas are added as new members.

The survivors get a new cluster identity, because the lost members may return and form a majority of their own. Clients
may also hold revisions that were lost, so the history restarts above any revision that can have been issued
(`replica.kv.history_origin`): each survivor records that request, and the first leader proposes it.

A survivor may itself be a rolled-back copy (`replica.storage.rollback`), as there is no better one. So the survivors
forget each other's disk histories and keep only the disk IDs.
"""

from __future__ import annotations

import datetime as dt
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, ProtocolSpec, Put, ReplicaId
from replica.consensus.interface import validate_configuration as validate
from replica.consensus.membership import quorums_of
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.history_origin import REVISIONS_PER_S, gap_after, gap_to
from replica.storage.snapshots.format import write_layered_snapshot

from .data_directory import DataDirectory, Identity, base_name, open_directory, upgrade_format
from .disk.files import write_file
from .errors import CorruptStorage, StorageError, WrongReplica
from .log.log import LogEnvironment
from .log.records import IDENTITY_KEY, RECOVERED_KEY, ForcedRecovery, PeerDisk, StoredIdentity
from .markers import Marker
from .snapshots.store import SnapshotStore
from .verification import verify_in_child


def clock_revision() -> int:
    """Return the revision at which a history that is restored or recovered now starts by default."""
    return int(time.time() * REVISIONS_PER_S)


def default_revision_gap(revision: int, created: str) -> int:
    """Return how many revisions a restore skips after a backup that was taken at ``revision`` and ``created``."""
    return gap_to(clock_revision(), revision, revision_gap_since(created))


def revision_gap_since(created: str) -> int:
    """Return more revisions than can have been written since ``created`` (ISO 8601).

    An invalid or empty date counts as arbitrarily old.
    """
    try:
        then = dt.datetime.fromisoformat(created).astimezone(dt.UTC)
    except ValueError:
        then = dt.datetime.fromtimestamp(0, dt.UTC)
    return gap_after(time.time() - then.timestamp())


def require_recoverable(spec: ProtocolSpec) -> None:
    """Raise `ConfigurationError` unless survivors of this protocol can form a new cluster in place."""
    if not (spec.capabilities.reconfiguration and spec.capabilities.total_order) or spec.by_member:
        # Without a single log, a survivor cannot tell what it is missing.
        raise ConfigurationError(
            f"protocol {spec.name!r} cannot go on without a quorum: restore a backup into a new cluster; `synod backup "
            "FILE` takes one from a survivor, with --data DIRECTORY if it is stopped"
        )


def survivor_configuration(
    spec: ProtocolSpec, configuration: Configuration, survivors: Sequence[ReplicaId]
) -> Configuration:
    """Return the same epoch's configuration with only the survivors as members. Raises `ConfigurationError`."""
    require_recoverable(spec)
    for replica in survivors:
        if configuration.member(replica) is None:
            raise ConfigurationError(
                f"survivors: replica {replica} is not a member (members: {', '.join(map(str, configuration.replicas))})"
            )
    if not survivors:
        raise ConfigurationError("survivors: at least one is needed")
    lost = {replica for replica in configuration.replicas if replica not in survivors}
    left = msgspec.structs.replace(
        configuration,
        members=tuple(member for member in configuration.members if member.replica in survivors),
        retired=tuple(sorted({*configuration.retired, *lost})),
    )
    if spec.refit is not None:
        left = msgspec.structs.replace(left, options=spec.refit(configuration, left, frozenset()))
    if left.options.get("q1"):
        # With flexible quorums, require every survivor in phase 1. The next membership change refits the sizes.
        left = msgspec.structs.replace(left, options={**left.options, "q1": len(left.members)})
    validate(spec, left)
    quorums = quorums_of(spec, left)
    if len(left.members) > 1 and any(quorums.phase1(set(left.replicas) - {each}) for each in left.replicas):
        raise ConfigurationError(
            f"survivors: {len(left.members)} are too many: some of them could go on without what another has; name "
            "fewer, those that have applied most (`synod inspect`), and add the others as new replicas"
        )
    return left


def readmits_retired(present: Configuration, sealed: Configuration) -> bool:
    """Return True if ``sealed`` has retired members, which means that it predates the forced recovery."""
    return not set(sealed.replicas).isdisjoint(present.retired)


def resolve_reconfiguration(present: Configuration, sealed: Configuration, spec: ProtocolSpec) -> Configuration:
    """Return the configuration that replaces ``sealed``, which predates the recovery and has the protocol ``spec``.

    Another survivor may have entered that epoch before the recovery, and the result must be the configuration that it
    has now. So a protocol switch is completed, unless no survivor can have been recovered under the new protocol.
    """
    if sealed.first_leaders:
        with suppress(ConfigurationError):
            return survivor_configuration(spec, sealed, present.replicas)
    return cancel_reconfiguration(present, sealed)


def cancel_reconfiguration(present: Configuration, sealed: Configuration) -> Configuration:
    """Return the configuration that replaces ``sealed``, a membership change found in the survivors' logs.

    The change was in flight when the quorum was lost, and most of its members are gone. So the members stay as they
    are, and the IDs that it would have added are retired.
    """
    joiners = set(sealed.replicas) - set(present.replicas)
    retired = tuple(sorted({*present.retired, *sealed.retired, *joiners} - set(present.replicas)))
    return msgspec.structs.replace(present, epoch=sealed.epoch, retired=retired, first_leaders=(), first_candidates=())


def force_new_cluster(
    path: Path,
    cluster: str,
    spec: ProtocolSpec,
    survivors: Sequence[ReplicaId],
    *,
    revision_gap: int | None = None,
    dry_run: bool = False,
) -> Configuration:
    """Convert a stopped replica's data directory to the new ``cluster`` of the survivors; return its configuration.

    Under a total order, the history continues ``revision_gap`` revisions later. By default it continues at
    `clock_revision`. ``dry_run`` only makes the checks.

    After a crash no replica starts on the directory, and repeating the call completes it. Raises `StorageError` or
    `ConfigurationError`, and then nothing has changed.
    """
    with open_directory(path) as directory:
        if cluster in {directory.identity.cluster, base_name(directory.identity.cluster)}:
            raise ConfigurationError(f"cluster: {path} belongs to {cluster!r} already: give the new one another name")
        verify_in_child(directory.log, checksums=True)
        upgrade_format(directory)
        before = directory.identity
        after = msgspec.structs.replace(before, cluster=cluster)
        log, done = _open_log(directory, before, after)
        try:
            manifest = log.manifest
            if manifest is None:
                raise CorruptStorage(f"{path}: its replica never was a member, so there is nothing to recover")
            configuration = manifest.configuration
            if not done:
                configuration = survivor_configuration(spec, configuration, survivors)
            if dry_run:
                return configuration
            if not done:
                manifest = _relabel_snapshot(
                    directory, msgspec.structs.replace(manifest, configuration=configuration), cluster
                )
                identity = StoredIdentity(after.cluster, after.replica, after.disk)
                peers = [log.peer_disk_writes(peer, PeerDisk(known.disk)) for peer, known in log.peers.items()]
                writes = [Put(META_TABLE, IDENTITY_KEY, identity), Put(META_TABLE, MANIFEST_KEY, manifest)]
                if spec.capabilities.total_order:
                    writes.append(Put(META_TABLE, RECOVERED_KEY, _recovery_record(after, revision_gap)))
                log.commit([writes, *peers])
        finally:
            log.close()
        Marker.ROLLED_BACK.clear(directory.path)
        Marker.DIVERGED.clear(directory.path)
        write_file(directory.path / "FORMAT", msgspec.json.encode(after))
        return manifest.configuration


def _recovery_record(identity: Identity, revision_gap: int | None) -> ForcedRecovery:
    if revision_gap is not None:
        return ForcedRecovery(identity.cluster, revision_gap)
    return ForcedRecovery(identity.cluster, revision_gap_since(identity.created), clock_revision())


def _open_log(directory: DataDirectory, before: Identity, after: Identity) -> tuple[LogEnvironment, bool]:
    """Open the log, and return whether an earlier attempt has already converted it."""
    try:
        return LogEnvironment(directory.log, before), False
    except WrongReplica as error:
        try:
            return LogEnvironment(directory.log, after), True
        except StorageError:
            raise error from None


def _relabel_snapshot(directory: DataDirectory, manifest: SnapshotManifest, cluster: str) -> SnapshotManifest:
    """Return a manifest for a snapshot of the same layers under the new cluster name, so that peers accept it."""
    if not manifest.snapshot:
        return manifest
    snapshots = SnapshotStore(directory.snapshots, cluster)
    snapshots.clean_staging()
    layers = snapshots.layers_of(manifest.snapshot)
    name = snapshots.new_name(manifest)
    staged = snapshots.staging / name
    write_layered_snapshot(staged, cluster, manifest, layers)
    snapshots.publish(staged, name)
    return msgspec.structs.replace(manifest, snapshot=name)
