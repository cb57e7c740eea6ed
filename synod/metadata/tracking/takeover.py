"""Manual takeover of a local or ``file:`` store whose owner died on another host."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path

from replica.client.port import PortOptions, open_port, scheme_of
from replica.ownership.directory_lock import OWNER_FILE, DirectoryLock
from replica.ownership.process import Liveness, ProcessRecord
from synod.metadata.model.errors import InvalidValue, NotFound, WrongState
from synod.metadata.tracking.local import ADDRESS_FILE, LOCK_FILE


def take_over(url: str) -> ProcessRecord | None:
    """Remove a store's owner records, and return the former owner, if any. The caller vouches that it is dead.

    Raises:
        WrongState: The owner is provably alive.
        InvalidValue, NotFound, OSError: ``url`` names no store in a directory that can be written.
    """
    if scheme_of(url) not in {"local", "file"}:
        raise InvalidValue(f"expected local:, local:DIRECTORY or file:PATH, not {url!r}")
    directory = Path(open_port(url, PortOptions()).endpoints[0].partition(":")[2])
    local = scheme_of(url) == "local"
    lock_files = [directory / LOCK_FILE, directory / "data" / "LOCK"] if local else [directory / "LOCK"]
    if not any(map(Path.exists, lock_files)):
        raise NotFound(f"there is no store in {directory}")
    owners: dict[Path, ProcessRecord] = {}
    with ExitStack() as locks:
        for lock_file in filter(Path.exists, lock_files):
            try:
                lock = locks.enter_context(closing(DirectoryLock(lock_file)))
            except BlockingIOError:
                raise WrongState(f"a running process has locked the store in {directory}; stop it first") from None
            for path in (*lock_file.parent.glob(f"{OWNER_FILE}.after-*"), lock_file.with_name(OWNER_FILE)):
                if (owner := ProcessRecord.read(path)) is not None:
                    if owner.liveness(path.parent, lock_is_free=lock.locked) is Liveness.ALIVE:
                        raise WrongState(f"the store in {directory} is in use by {owner}; stop it first")
                    owners[path] = owner
        if local and (publisher := ProcessRecord.read(directory / ADDRESS_FILE)) is not None:
            owners[directory / ADDRESS_FILE] = publisher
        for path in reversed(owners):
            path.unlink(missing_ok=True)
    return next(iter(owners.values()), None)
