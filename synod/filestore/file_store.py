"""Verified, atomic copying of files to their storage location."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from replica.files.atomic_files import AtomicFile
from replica.files.scratch_files import scratch_file
from synod.filestore.digests import ProgressMeter, for_each, matches, metered
from synod.filestore.errors import Changed, ContentError, NoBucket, NoData, WriteFailed
from synod.filestore.files import File
from synod.filestore.remote import put_file, remove_file
from synod.filestore.sources import Source, is_web

MKDIR_ATTEMPTS: Final = 8

FSYNC_FILES_MAX: Final = 1000
"""More local files than this are flushed by one sync of the file system instead of one fsync each."""


def unique_name(name: str, digest: str) -> str:
    """Return a readable file name that is unique to the content's digest."""
    plain = "".join(letter if letter.isalnum() or letter in "._-" else "-" for letter in name).strip(".") or "data"
    return f"{plain.encode()[:80].decode(errors='ignore')}-{digest.partition(':')[2][:16]}"


def store_files(origin: Source, target: Source, files: Sequence[File], meter: ProgressMeter, *, owned: bool) -> None:
    """Copy files from one directory to another; see `store_file`."""

    def store(file: File, fsync: bool) -> None:
        store_file(origin.child(file.name), target.child(file.name), file, meter, owned=owned, fsync=fsync)

    for_each_durably(store, files, target)


def for_each_durably(store: Callable[[File, bool], None], files: Sequence[File], target: Source) -> None:
    """Call ``store`` with each file, and with whether it must flush it. Afterwards all are durable in ``target``."""
    fsync = len(files) <= FSYNC_FILES_MAX or not hasattr(os, "sync")
    for_each(lambda file: store(file, fsync), files, remote=target.path is None)
    if not fsync and target.path is not None:
        os.sync()


def store_file(
    origin: Source,
    target: Source,
    file: File,
    meter: ProgressMeter,
    *,
    owned: bool,
    fsync: bool = True,
    overwrite: bool = False,
) -> None:
    """Copy a file, unless the target already has it. A file on a web server is only compared.

    If ``owned``, the target's name contains the digest, so different content there is a broken copy and is replaced.
    With ``overwrite``, the target is replaced without being read.

    Raises:
        Changed: another file is at the target and was left alone, or the origin changed since it was digested.
        ContentError: the target cannot be written (`WriteFailed`, `AccessDenied` or `Unavailable`).
    """
    with write_errors(target.uri):
        if not overwrite and _is_present(target, file, owned=owned):
            meter.add(file.size)
        elif target.path is not None:
            try:
                write_chunks(target.path, metered(_stream_verified(origin, file), meter), fsync=fsync)
            except (PermissionError, WriteFailed):
                # Windows replaces no open file, and a concurrent copy of the same content may have come first.
                if not (os.name == "nt" and os.path.exists(target.path) and matches(target, file)):
                    raise
            if file.executable:
                set_executable(target.path, executable=True)
        elif origin.path is None:
            with scratch_file() as scratch:  # the drivers upload from a disk
                scratch.writelines(_stream_verified(origin, file))
                scratch.flush()
                store_file(Source(scratch.name), target, file, meter, owned=owned, overwrite=True)
        elif target.console is not None:
            from synod.filestore.console_upload import ConsoleUpload

            ConsoleUpload(target.console, target.filesystem()[1], origin, file, meter).run()
        else:
            _put(origin, target, file, meter)


def _is_present(target: Source, file: File, *, owned: bool) -> bool:
    try:
        # Downloading a remote copy to compare it would cost more than the upload that it saves.
        trusted = owned and target.path is None
        present = target.size() == file.size if trusted else matches(target, file)
    except NoData:
        if is_web(target.uri):
            raise
        return False
    except NoBucket as error:
        raise WriteFailed(f"cannot write {target.uri}: {error}") from None
    if not present and not owned:
        raise Changed(f"another file is at {target.uri}, and other versions may use it: choose another URI")
    return present


def _put(origin: Source, target: Source, file: File, meter: ProgressMeter) -> None:
    from fsspec.callbacks import Callback

    reported = 0

    def report(_size: int | None, value: int, **_: object) -> None:
        nonlocal reported
        if (sent := min(value, file.size)) > reported:
            meter.add(sent - reported)
            reported = sent

    put_file(target, str(origin.path), callback=Callback(hooks={"progress": report}))
    report(None, file.size)
    if not matches(origin, file):
        remove_file(target)
        raise _modified_error(origin)


def _stream_verified(origin: Source, file: File) -> Iterator[bytes]:
    whole = hashlib.sha256()
    for chunk in origin.stream():
        whole.update(chunk)
        yield chunk
    if f"sha256:{whole.hexdigest()}" != file.digest:
        raise _modified_error(origin)


def _modified_error(origin: Source) -> Changed:
    return Changed(f"{origin.uri} changed while it was copied, and was not stored: finish writing it first")


@contextmanager
def write_errors(where: str) -> Iterator[None]:
    """Turn errors of the operating system into `WriteFailed`."""
    try:
        yield
    except OSError as error:
        if isinstance(error, ContentError):
            raise
        raise WriteFailed(f"cannot write {where} ({error.strerror or error}): choose another location") from error


def create_file(path: str, *, durable: bool = True) -> AtomicFile:
    """Start a local file, and create its directories. A garbage collector may remove those while they are empty."""
    for _ in range(MKDIR_ATTEMPTS):
        with suppress(FileNotFoundError):
            return AtomicFile(path, durable=durable)
        with suppress(FileNotFoundError, FileExistsError):
            os.makedirs(os.path.dirname(path))
    return AtomicFile(path, durable=durable)


def write_chunks(path: str, chunks: Iterable[bytes], *, fsync: bool) -> None:
    """Write a local file atomically, and create its directory if need be."""
    with create_file(path, durable=fsync) as file:
        file.writelines(chunks)


def set_executable(path: str | os.PathLike[str], *, executable: bool) -> None:
    """Let all who may read a file execute it, or none. Does nothing where permissions cannot be changed."""
    with suppress(OSError):
        mode = os.stat(path).st_mode & 0o777
        if bool(mode & 0o100) != executable:
            os.chmod(path, mode | (mode & 0o444) >> 2 if executable else mode & 0o666)
