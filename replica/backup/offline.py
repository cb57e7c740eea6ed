"""Backs up the data directory of a stopped replica, without changing it.

The stored state may be far behind the log: after a power cut it is only as new as the last snapshot. So the directory
is recovered in a temporary copy, where the protocol runs without a network and redelivers its log. If the protocol can
continue with this replica alone (`replica.storage.quorum_loss`), that includes everything that the replica accepted.
Otherwise it includes what the replica had recorded as decided.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import ConfigurationError, CorruptRecord, ProtocolSpec
from replica.consensus.registry import find_protocol
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.files.scratch_files import scratch_directory
from replica.kv.footprints import BatchFootprints
from replica.kv.layout import CorruptState
from replica.kv.long_keys import LongKeyStore
from replica.kv.objects import ObjectMachine
from replica.node.persistence.export import Pages, export_registers, export_state
from replica.node.state import ReplicatedState, make_state
from replica.storage.data_directory import is_formatted, require_finished
from replica.storage.errors import StorageError
from replica.storage.inspection import shared_lock
from replica.storage.markers import Marker
from replica.storage.quorum_loss import survivor_configuration
from replica.storage.recovery import Storage, open_storage
from replica.storage.snapshots.backup import BackupError, BackupHeader

from .summary import BackupSummary, Destination, write_entries

IDLE_TIMERS_MAX: Final = 200
"""The replay ends after this many timers in a row have delivered nothing."""


def back_up_directory(destination: Destination, data: Path) -> BackupSummary:
    """Back up the data directory ``data``. Raises `BackupError`."""
    with export_directory(data, destination) as (header, pages):
        return write_entries(destination, header, pages)


@contextmanager
def export_directory(data: Path, destination: Destination) -> Iterator[tuple[BackupHeader, Pages]]:
    """Yield the contents of ``data``, using scratch space beside ``destination``. Raises `BackupError`."""
    if not is_formatted(data):
        try:
            require_finished(data)
        except StorageError as error:
            raise BackupError(f"no backup was made: {error}") from None
        raise BackupError(f"{data} is not a data directory: use the one in the replica's configuration")
    copy = data
    try:
        with ExitStack() as resources:
            resources.enter_context(shared_lock(data))
            scratch = destination.absolute().parent if isinstance(destination, Path) else None
            copy = resources.enter_context(scratch_directory(prefix=".synod-", directory=scratch))
            _copy_directory(data.absolute(), copy)
            header, pages = _export(resources.enter_context(open_storage(copy, durability="none")))
            yield header, resources.enter_context(closing(pages))
    except BackupError:
        raise
    except (StorageError, CorruptState, CorruptRecord, ConfigurationError, OSError) as error:
        raise BackupError(f"no backup was made: {str(error).replace(str(copy), str(data))}") from None


def _copy_directory(data: Path, copy: Path) -> None:
    """Copy the mutable files, and link the snapshots, which hold most of the data. A rolled-back disk is accepted."""
    for name in ("FORMAT", Marker.DIVERGED.value):
        with suppress(FileNotFoundError):
            shutil.copyfile(data / name, copy / name)
    for part in ("log", "state", "snapshots"):
        (copy / part).mkdir()
        for source in sorted((data / part).rglob("*")):
            target = copy / source.relative_to(data)
            if source.is_dir():
                target.mkdir()
            elif part == "snapshots":
                target.symlink_to(source)
            else:
                shutil.copyfile(source, target)


def _export(storage: Storage) -> tuple[BackupHeader, Pages]:
    manifest, identity = storage.manifest, storage.identity
    if manifest is None:
        raise BackupError(f"replica {identity.replica} never was a member, so it has nothing to back up")
    configuration = manifest.configuration
    spec = find_protocol(configuration.protocol)
    sealed = False
    if spec.capabilities.registers:
        header, pages = export_registers(identity.cluster, spec, storage.log.reader(spec))
    else:
        if identity.replica in configuration.replicas:
            sealed = _replay(storage, spec, manifest)
        header, pages = export_state(identity.cluster, spec, LongKeyStore(storage.state))
    behind = f"it was read from the data directory of replica {identity.replica}"
    if storage.state_rebuilt:
        behind += ", whose state had to be rebuilt from its snapshot and log"
    if sealed or header.per_key or list(configuration.replicas) != [identity.replica]:
        header = replace(header, behind=behind)
    return header, pages


def _replay(storage: Storage, spec: ProtocolSpec, manifest: SnapshotManifest) -> bool:
    """Apply the log to the state, on a virtual clock. Return True if it ends with a reconfiguration."""
    replica = storage.identity.replica
    state = make_state(spec.capabilities, LongKeyStore(storage.state))
    state.skip_seal(manifest)
    with suppress(ConfigurationError):
        manifest = replace(manifest, configuration=survivor_configuration(spec, manifest.configuration, [replica]))
    driver = ProtocolDriver(
        find_protocol,
        replica=replica,
        manifest=manifest,
        stable=storage.log.reader,
        randomness=random.Random(0),
        incarnation=storage.incarnation,
        applied=state.machine.applied,
        objects=state.machine if isinstance(state.machine, ObjectMachine) else None,
        footprints=BatchFootprints(),
    )
    now, idle = 0.0, 0
    result = driver.start(now)
    while True:
        _apply(state, result)
        if any(delivery.commands for delivery in result.deliveries):
            idle = 0
        if result.group:
            storage.log.commit([result.writes])
            result = driver.durable(now, result.group)
        elif (deadline := driver.next_deadline()) is not None and idle < IDLE_TIMERS_MAX:
            now, idle = max(now, deadline), idle + (deadline > now or not result.deliveries)
            result = driver.step(now, [])
        else:
            state.checkpoint()
            return driver.sealed is not None


def _apply(state: ReplicatedState, result: StepResult) -> None:
    if isinstance(state.machine, ObjectMachine):
        for install in result.installs:
            state.machine.install(install.object, install.position, install.image)
        state.machine.execute(state.machine.admit(result.deliveries), ())
    elif state.ordered is not None:
        for delivery in result.deliveries:
            state.ordered.apply(delivery.position, delivery.commands)
