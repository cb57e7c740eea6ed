"""Backs up a running store.

Under a total order, a linearizable read proves that there is a quorum, and the replica that has applied the most then
streams its state. Without a total order no replica need have every key, so the streams of all reachable replicas are
merged, and the newest copy of each key wins.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from heapq import merge
from itertools import chain, groupby
from operator import attrgetter
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from replica.client import KeyValue, RangeIterator, Store
from replica.client.errors import Unsupported
from replica.client.port import open_port, scheme_of
from replica.client.status import ReplicaStatus
from replica.client.transport.admin import AdminPort
from replica.files.scratch_files import scratch_directory
from replica.kv.export import Entry
from replica.node.persistence.export import new_header, paginate
from replica.storage.snapshots.backup import BackupError, BackupHeader, BackupReader, write_pages

from .streams import BackupStream, BackupStreams, StreamDenied
from .summary import BackupBase, BackupSummary, Destination, write_entries

STATUS_TIMEOUT_S: Final = 10.0
"""A member that does not answer in this time is left out."""

SOURCE_CATCH_UP_S: Final = 10.0
"""If the replica of the last backup lags for longer, another one sends all keys."""

SOURCE_POLL_S: Final = 0.1


def take_backup(
    destination: Destination,
    store: Store,
    *,
    revision: int = 0,
    quorum: bool = True,
    record: bool = True,
    base: BackupBase | None = None,
) -> BackupSummary:
    """Back up ``store``. Blocks, so call it outside any event loop. Raises `BackupError`, `SynodError`.

    Args:
        destination: A file that does not exist, or a binary stream.
        store: A client. For ``file:PATH`` it must not have been used yet, because that locks the directory.
        revision: The revision of the keys; 0 for the latest. Leases, users and roles are always the latest.
        quorum: True fails without a quorum. False takes a backup that is marked as possibly behind.
        record: Report the backup to the replicas, as `record_backup` does, if it had a quorum.
        base: An earlier backup. If its replica can list the changes since, only those are fetched.
    """
    port = open_port(store.url, store.options.port_options())
    if scheme_of(store.url) == "file":
        return _back_up_file_store(destination, store, Path(port.endpoints[0].removeprefix("file:")), revision)
    if not isinstance(port, AdminPort):
        return _read_as_client(destination, store, revision, keys_only="this kind of URL gives no access to them")
    confirmed = _read_revision(store) if quorum or revision else None
    statuses = store.status(timeout_s=STATUS_TIMEOUT_S)
    members = [status for status in statuses if status.reachable and status.epoch]
    if not members:
        raise BackupError(f"no member answers ({statuses[0].problem}); for a stopped one, use --data")
    if len({member.cluster for member in members}) > 1:
        raise BackupError("the endpoints belong to different clusters; no backup was made")
    members.sort(key=lambda member: (member.applied, member.leader != member.replica), reverse=True)
    with closing(BackupStreams(port)) as streams:
        try:
            stream = _open_at_source(streams, store, members, confirmed, base)
            stream = stream or _open_streams(streams, members, confirmed)
        except StreamDenied as error:
            if confirmed is None:
                raise BackupError(
                    f"{error}. Without a quorum it needs an administrator: otherwise stop the replica, and use --data"
                ) from None
            return _read_as_client(destination, store, revision, keys_only="only an administrator may read them")
        header = stream.header
        if not revision:
            if base is not None and stream.incremental:
                summary = _write_on_base(destination, stream, base)
            else:
                summary = write_entries(destination, header, stream.pages)
            for member in members if record and confirmed is not None else ():
                streams.notify(member.endpoint, "RecordBackup", b"")
            return replace(summary, source=stream.source)
    if header.per_key:
        raise BackupError(f"protocol {header.protocol!r} orders by key, so there is no revision {revision}")
    return _write_range(destination, header, store.range(prefix=b"", revision=revision))


def record_backup(store: Store) -> None:
    """Report a finished backup to the members, which export its time. Blocks."""
    _notify_members(store, "RecordBackup", b"")


def record_findings(
    store: Store, location: str, *, damaged_files: int, rehearsal_failed: bool, pin_mismatches: int
) -> None:
    """Report a complete backup's findings to the members, which warn until that location's next report. Blocks."""
    from replica.wire.typed import RecordFindingsRequest

    request = RecordFindingsRequest(
        location=re.sub(r"(?<=://)[^/]*@|\?.*", "", location),  # every client sees warnings, so without credentials
        damaged_files=damaged_files,
        rehearsal_failed=rehearsal_failed,
        pin_mismatches=pin_mismatches,
    )
    _notify_members(store, "RecordFindings", request.SerializeToString())


def _notify_members(store: Store, method: str, request: bytes) -> None:
    if isinstance(port := open_port(store.url, store.options.port_options()), AdminPort):
        with closing(BackupStreams(port)) as streams:
            for status in store.status(timeout_s=STATUS_TIMEOUT_S):
                if status.reachable and status.epoch:
                    streams.notify(status.endpoint, method, request)


def _read_revision(store: Store) -> int:
    """Make a linearizable read, and return the store's revision; 0 without a total order."""
    items = store.range(prefix=b"", limit=1, keys_only=True)
    try:
        items.page()
    except Unsupported:
        with suppress(Unsupported):  # an eventually consistent store has no quorum to lose
            store.get(b"\x00")
    return items.revision or 0


def _open_at_source(
    streams: BackupStreams,
    store: Store,
    members: Sequence[ReplicaStatus],
    confirmed: int | None,
    base: BackupBase | None,
) -> BackupStream | None:
    """Open the stream of the replica that sent ``base``, if it catches up with the first of ``members``."""
    if base is None or not confirmed:
        return None
    # The revision does not show that it has caught up: changes of users and leases take none.
    applied, deadline = members[0].applied, time.monotonic() + SOURCE_CATCH_UP_S
    source = _find_source(members, base)
    while source is not None and source.applied < applied:
        if time.monotonic() >= deadline:
            return None
        time.sleep(SOURCE_POLL_S)
        source = _find_source(store.status(), base)
    if source is not None:
        with suppress(BackupError):
            return streams.open(source.endpoint, confirmed, base.source, base.revision)
    return None


def _find_source(members: Sequence[ReplicaStatus], base: BackupBase) -> ReplicaStatus | None:
    return next((each for each in members if each.reachable and base.source.startswith(f"{each.replica}/")), None)


def _write_on_base(destination: Destination, stream: BackupStream, base: BackupBase) -> BackupSummary:
    """Write a whole backup from ``base`` and the changes since."""
    with scratch_directory(directory=destination.parent if isinstance(destination, Path) else None) as directory:
        # The replica would end a stream that waits while many unchanged keys are copied.
        file = Path(directory, "changes")
        write_pages(file, stream.header, ([item for item, _ in page] for page in stream.pages))
        with BackupReader(file) as changes:
            merged = merge(changes.items(), base.items(), key=attrgetter("key"))  # stable, so a change comes first
            entries = ((next(copies), ()) for _, copies in groupby(merged, attrgetter("key")))
            return write_entries(destination, stream.header, paginate(entries))


def _open_streams(streams: BackupStreams, members: Sequence[ReplicaStatus], confirmed: int | None) -> BackupStream:
    first, *others = members
    stream = streams.open(first.endpoint, confirmed or 0)
    header = stream.header
    if header.per_key:
        names = ", ".join(map(str, sorted(member.replica for member in members)))
        behind = f"{header.protocol} has no total order, so it has each key's newest copy on replicas {names}"
        sources = [stream.pages, *(streams.open(member.endpoint, 0).pages for member in others)]
        return BackupStream(replace(header, behind=behind), paginate(merge_newest(map(chain.from_iterable, sources))))
    if confirmed is None:
        header = replace(header, behind=f"it was read from replica {first.replica} without a quorum")
    return replace(stream, header=header)


def merge_newest(sources: Iterable[Iterable[Entry]]) -> Iterator[Entry]:
    """Merge ascending entries, keeping the one with the highest stamp for each key."""
    for _, copies in groupby(merge(*sources, key=_key_of), _key_of):
        yield max(copies, key=lambda entry: entry[1])


def _key_of(entry: Entry) -> bytes:
    return entry[0].key


def _back_up_file_store(destination: Destination, store: Store, data: Path, revision: int) -> BackupSummary:
    from .offline import export_directory

    with export_directory(data, destination) as (header, pages):
        if not revision:
            return write_entries(destination, header, pages)
    return _write_range(destination, header, store.range(prefix=b"", revision=revision))


def _read_as_client(destination: Destination, store: Store, revision: int, *, keys_only: str) -> BackupSummary:
    """Back up the keys and leases with ordinary reads."""
    revision = revision or _read_revision(store)
    member = store.status(timeout_s=STATUS_TIMEOUT_S)[0]
    leases = tuple((lease.lease, lease.ttl_ms) for lease in store.leases())
    header = replace(new_header(member.cluster, member.protocol), leases=leases, keys_only=keys_only)
    return _write_range(destination, header, store.range(prefix=b"", revision=revision))


def _write_range(destination: Destination, header: BackupHeader, items: RangeIterator) -> BackupSummary:
    head = items.page()
    revision = items.revision or 0
    system_keys = tuple(  # the latest ones, which may have been written after the revision
        replace(
            item, create_revision=min(item.create_revision, revision), mod_revision=min(item.mod_revision, revision)
        )
        for item in header.system_keys
    )
    header = replace(header, revision=revision, system_keys=system_keys)
    return BackupSummary(header, write_pages(destination, header, chain([head], _prefetch(items))))


def _prefetch(items: RangeIterator) -> Iterator[Sequence[KeyValue]]:
    """Yield the remaining pages, fetching each while the previous one is written."""
    with ThreadPoolExecutor(1) as ahead:
        coming = ahead.submit(items.page)
        while page := coming.result():
            coming = ahead.submit(items.page)
            yield page
