"""Everything that reaches behind the public entry points, except the planted bugs."""

import contextlib
from unittest import mock

import replica.client
from replica.metadata.backend import Backend
from replica.metadata.tracking import connections, output_capture, owner
from replica.metadata.tracking.file_queue import FileQueue

NEVER_S = 86_400.0


def kill(md, run):
    """Do what the death of a training's process and the expiry of its lease do. Its spool stays as it is."""
    lease = run._run._owner.heartbeat.lease
    run._run.abandon()
    run._run._stop_capture()
    if run._on_end is not None:
        run._on_end()
    if lease:
        md.store.call(lambda store: store.revoke_lease(lease))


def manual_capture():
    """Return a context in which runs capture only what `print_output` gives them, and save only then."""
    return mock.patch.multiple(output_capture, OUTPUT_TAP=mock.Mock(), SAVE_EVERY_S=NEVER_S)


def print_output(run, line, *, upload):
    """Add a line to a run's output, and save it to the spool or also to the store. Returns the name of its file."""
    capture = run._run._capture
    capture._write(1, line.decode())
    capture._save(upload=upload)
    return capture._name


@contextlib.contextmanager
def spooled_media():
    """Yield a list that gets the name, which is partly random, and the content of the media that the block logs."""
    files, add = [], FileQueue.add_media

    def record(queue, file, content):
        files.append((file.name, content))
        add(queue, file, content)

    with mock.patch.object(FileQueue, "add_media", record):
        yield files


def merge_points(md, prefix):
    """Merge the recent points of all runs, also of live ones."""
    md.store.call(lambda store: Backend(store, prefix=prefix).merger.merge_all())


def without_background_uploads():
    """Return a context in which a training uploads only when it flushes, so that a crash leaves a known backlog."""
    return mock.patch.object(owner, "UPLOAD_EVERY_S", NEVER_S)


@contextlib.contextmanager
def share_connection(store):
    """Give one connection to all commands and top-level functions, and keep them and the console from closing it."""
    inner = store.call(_itself)
    with (
        mock.patch.object(replica.client, "connect", return_value=store),
        mock.patch.object(connections, "Store", return_value=store),
        mock.patch.object(store, "close"),
        mock.patch.object(inner, "close", mock.AsyncMock()),
    ):
        yield inner


async def _itself(store):
    return store
