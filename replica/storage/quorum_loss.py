"""A cluster that has lost its majority for good goes on with what survives: by hand, and as another cluster.

The disks of too many members are gone, so nobody can decide anything. Here a survivor's data folder is changed so that
the survivors are all the members there are. Their logs stay as they are: whoever leads next recovers from them whatever
a survivor has accepted, as after any crash, and decides it. So all that can be lost is what no survivor ever had on its
disk; of that nobody can say how much it was, and some of it may have been acknowledged.

That holds if whoever leads hears of all survivors. Else a quorum of them could decide something else where another has
applied already what only the lost had accepted besides. So there are no more survivors than all of them are needed for
a phase-1 quorum, which is two where majorities decide; the others are added as new members.

The survivors get a new identity: the members that were thought lost may come back, and may be a majority. They then
belong to another cluster, whose replicas and clients have nothing to do with those of this one. Programs may know of
what was lost, too, so the history begins anew, above all revisions that can have been given out
(`replica.kv.history_origin`): each survivor notes that it must, and whoever leads first has it decided.

A survivor may be an older copy of what it was (`replica.storage.rollback`): nobody has a better one. So what the
survivors remember of each other's disks is forgotten, but for whose they are.

etcd's ``--force-new-cluster`` and Consul's ``peers.json`` do the same.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from pathlib import Path

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, ProtocolSpec, Put, ReplicaId
from replica.consensus.interface import validate_configuration as validate
from replica.consensus.membership import quorums_of
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.history_origin import gap_after
from replica.storage.snapshots.format import write_layered_snapshot

from .data_directory import DataDirectory, Identity, open_directory, upgrade_format
from .disk.files import write_file
from .errors import CorruptStorage, StorageError, WrongReplica
from .log.log import LogEnvironment
from .log.records import IDENTITY_KEY, RECOVERED_KEY, ForcedRecovery, PeerDisk, StoredIdentity
from .markers import Marker
from .snapshots.store import SnapshotStore
from .verification import verify_in_child

__all__ = [
    "revision_gap_since",
    "readmits_retired",
    "survivor_configuration",
    "force_new_cluster",
    "cancel_reconfiguration",
]


def revision_gap_since(created: str) -> int:
    """How many revisions to leave out after something that was made then (ISO 8601), and lacks what came later.

    Without a date it may be as old as can be.
    """
    try:
        then = dt.datetime.fromisoformat(created).astimezone(dt.UTC)
    except ValueError:
        then = dt.datetime.fromtimestamp(0, dt.UTC)
    return gap_after((dt.datetime.now(dt.UTC) - then).total_seconds())


def survivor_configuration(
    spec: ProtocolSpec, configuration: Configuration, survivors: Sequence[ReplicaId]
) -> Configuration:
    """The same epoch with the survivors alone. Raises `ConfigurationError`."""
    if not (spec.capabilities.reconfiguration and spec.capabilities.total_order) or spec.by_member:
        # Without one log, what a survivor holds says nothing of what it lacks.
        raise ConfigurationError(
            f"protocol {configuration.protocol!r} cannot go on without a quorum: restore a backup into a new cluster"
        )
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
        # Counted quorums can be had as large as they are needed here; the next change of the members fits them again.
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
    """Does ``sealed``, found in the log of survivors, bring members back that were given up? Nothing later does."""
    return not set(sealed.replicas).isdisjoint(present.retired)


def cancel_reconfiguration(present: Configuration, sealed: Configuration) -> Configuration:
    """What follows ``present``, that of survivors, when their logs turn out to hold a change of the members.

    It was under way when the majority was lost, and most who would be members after it are gone. So it does not take
    place, and who would have come never comes under that id.
    """
    strangers = set(sealed.replicas) - set(present.replicas)
    retired = tuple(sorted({*present.retired, *sealed.retired, *strangers} - set(present.replicas)))
    return msgspec.structs.replace(present, epoch=sealed.epoch, retired=retired)


def force_new_cluster(
    path: Path,
    cluster: str,
    spec: ProtocolSpec,
    survivors: Sequence[ReplicaId],
    *,
    revision_gap: int | None = None,
) -> Configuration:
    """Make the data folder that of a member of the new ``cluster``, whose members are the survivors; return its
    configuration. No replica may run on it.

    Where all commands have one order, the history goes on ``revision_gap`` revisions later; without one, behind all
    that the others can have written since there is this folder.

    A crash in between leaves a folder that no replica starts on, and the same call, made again, finishes it. Raises
    `StorageError`, `ConfigurationError`, and then nothing has changed.
    """
    with open_directory(path) as folder:
        if folder.identity.cluster == cluster:
            raise ConfigurationError(f"cluster: {path} belongs to {cluster!r} already: give the new one another name")
        verify_in_child(folder.log, checksums=True)
        upgrade_format(folder)
        before = folder.identity
        after = msgspec.structs.replace(before, cluster=cluster)
        log, done = _open_log(folder, before, after)
        try:
            manifest = log.manifest
            if manifest is None:
                raise CorruptStorage(f"{path}: its replica never was a member, and has nothing to go on from")
            if not done:
                configuration = survivor_configuration(spec, manifest.configuration, survivors)
                manifest = _renamed(folder, msgspec.structs.replace(manifest, configuration=configuration), cluster)
                identity = StoredIdentity(after.cluster, after.replica, after.disk)
                peers = [log.peer_disk_writes(peer, PeerDisk(known.disk)) for peer, known in log.peers.items()]
                writes = [Put(META_TABLE, IDENTITY_KEY, identity), Put(META_TABLE, MANIFEST_KEY, manifest)]
                if spec.capabilities.total_order:
                    gap = revision_gap_since(before.created) if revision_gap is None else revision_gap
                    writes.append(Put(META_TABLE, RECOVERED_KEY, ForcedRecovery(cluster, gap)))
                log.commit([writes, *peers])
        finally:
            log.close()
        Marker.ROLLED_BACK.clear(folder.path)
        Marker.DIVERGED.clear(folder.path)
        write_file(folder.path / "FORMAT", msgspec.json.encode(after))
        return manifest.configuration


def _open_log(folder: DataDirectory, before: Identity, after: Identity) -> tuple[LogEnvironment, bool]:
    """The log, and whether an earlier attempt has changed it already."""
    try:
        return LogEnvironment(folder.log, before), False
    except WrongReplica as error:
        try:
            return LogEnvironment(folder.log, after), True
        except StorageError:
            raise error from None


def _renamed(folder: DataDirectory, manifest: SnapshotManifest, cluster: str) -> SnapshotManifest:
    """The anchor with a snapshot of the same layers that says that it is of ``cluster``: others may be sent it."""
    if not manifest.snapshot:
        return manifest
    snapshots = SnapshotStore(folder.snapshots, cluster)
    snapshots.clean_staging()
    layers = snapshots.layers_of(manifest.snapshot)
    name = snapshots.mint_name(manifest)
    staged = snapshots.staging / name
    write_layered_snapshot(staged, cluster, manifest, layers)
    snapshots.publish(staged, name)
    return msgspec.structs.replace(manifest, snapshot=name)
