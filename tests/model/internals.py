"""Everything that reaches behind the public entry points, except the planted bugs."""

import asyncio
import contextlib
import shutil
from unittest import mock

import replica.client
from replica.client.errors import Compacted, LeaseUnknown
from replica.kv.operations import Get, Got, Range, Ranged
from synod.metadata.backend import Backend
from synod.metadata.metrics import rows, tail_summaries
from synod.metadata.storage.keys import trailing_id
from synod.metadata.tracking import connections
from synod.metadata.tracking.artifacts.file_queue import FileQueue
from synod.metadata.tracking.capture import output_capture
from synod.metadata.tracking.processes import owner, worker

NEVER_S = 86_400.0


def kill(md, run):
    """Do what the death of a training's process and the expiry of its lease do. Its spool stays as it is."""
    lease = run._run._owner.heartbeat.lease
    run._run._owner.close(uploaded=False)
    run._run._stop_capture()
    if run._on_end is not None:
        run._on_end()
    if lease:
        md.store.call(lambda store: store.revoke_lease(lease))


def discard_spool(run):
    """Delete what a training's process has left in its spool, if anything."""
    shutil.rmtree(run._run._owner.recorder.directory, ignore_errors=True)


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


def sweep_points(md, prefix, processes):
    """Let several processes sweep at once, as if no run had been written for a long time."""

    async def sweep(store):
        backends = [await _sweep_due(store, prefix) for _ in range(processes)]
        await asyncio.gather(*(backend.sweeper.sweep() for backend in backends))

    md.store.call(sweep)


class _Killed(Exception):
    pass


def kill_sweep(md, prefix, writes):
    """Kill a sweep that has committed so many writes. Returns the next ones, which are still on their way."""
    delayed, left = [], iter(range(writes))

    async def sweep(store):
        backend = await _sweep_due(store, prefix)
        execute = backend.db.execute

        async def execute_or_die(operation):
            if next(left, None) is None:
                delayed.append((store.cluster, operation))
                raise _Killed
            return await execute(operation)

        backend.db.execute = execute_or_die
        with contextlib.suppress(_Killed):
            await backend.sweeper.sweep()

    with mock.patch("synod.metadata.metrics.rewrite.WRITES_MAX", 8):  # a transaction for each metric
        md.store.call(sweep)
    return delayed


def deliver(md, delayed):
    """Let the delayed writes of `kill_sweep` arrive, unless their cluster is gone."""

    async def execute(store):
        for cluster, operation in delayed:
            with contextlib.suppress(Compacted, LeaseUnknown):
                if cluster == store.cluster:
                    await store.execute(operation)

    md.store.call(execute)


async def _sweep_due(store, prefix):
    backend = Backend(store, prefix=prefix)
    await store.put(backend.keys.sweep_mark, b"0")
    await backend.db.revision()
    return backend


def summarize_tails(md, prefix):
    """Check the stored tail summaries against the rows, and then store one for every tail, however short."""

    async def summarize(store):
        plain, backend = Backend(store, prefix=prefix), Backend(store, prefix=prefix)
        revision = await plain.db.revision()
        counters = await plain.db.read_prefix(plain.keys.tails, revision)
        owners = [trailing_id(counter.key) for counter in counters]
        expected = await plain.summaries.summaries(owners, at=revision) if owners else {}
        with mock.patch.object(tail_summaries, "SUMMARY_WEIGHT", 1), mock.patch.object(rows, "REUSED_ROWS_MIN", 1):
            assert not owners or repr(await backend.summaries.summaries(owners, at=revision)) == repr(expected)
            for owner_id, counter in zip(owners, counters, strict=True):
                summaries = backend.summaries.tail_summaries
                await summaries.write(owner_id, await summaries.read(counter, revision))

    md.store.call(summarize)


def without_background_uploads():
    """Return a context in which a training uploads only when it flushes, so that a crash leaves a known backlog."""
    return mock.patch.object(owner, "UPLOAD_EVERY_S", NEVER_S)


@contextlib.contextmanager
def share_connection(store):
    """Give one connection to all commands and top-level functions, and keep them and the console from closing it."""

    def connect(*_, **__):
        return store

    def connect_while_patched(*arguments, **options):
        """A module that is first imported during the patch keeps this function after it."""
        current = replica.client.connect
        return store if current is connect_while_patched else current(*arguments, **options)

    inner = store.call(_itself)
    with (
        mock.patch.object(replica.client, "connect", connect_while_patched),
        mock.patch.object(connections, "Store", connect),
        mock.patch.object(worker, "Store", connect),
        mock.patch.object(store, "close"),
        mock.patch.object(inner, "close", mock.AsyncMock()),
    ):
        yield inner


async def read_directly(store, port):
    """Answer a client's reads from the state machine of its embedded replica, which saves the protocol's cost."""
    machine, send = (await port._running()).engine.state.machine, store.read

    def read(operation, **options):
        (result,) = machine.query([operation]) if isinstance(operation, Get | Range) else [None]
        if not isinstance(result, Got | Ranged):
            return send(operation, **options)
        future = asyncio.get_running_loop().create_future()
        future.set_result(result)
        return future

    store.read = store.read_nearby = read


async def _itself(store):
    return store
