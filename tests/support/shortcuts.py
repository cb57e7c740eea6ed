"""Shortcuts below the metadata layer, which save its in-process tests a third of their CPU time.

The layers below have their own tests. Without SHORT_SWEEPS=1, as in the nightly run, no shortcut is taken.
"""

import asyncio
import contextlib
import os

import pytest
import uvloop

from replica.client.session.connection import Connection
from replica.client.session.frames import ENCODER, decode_results
from replica.kv import batches
from replica.kv.operations import Failed, Get, Range
from replica.node.embedded import EmbeddedStream
from replica.storage import recovery
from synod.metadata.tracking.capture import provenance
from tests.support.worker_tuning import WAL_BYTES

_send_read = Connection.submit_read_for


@pytest.fixture(autouse=True)
def shortcuts(request):
    """Take the shortcuts wherever this fixture is imported, except in the tests of the table of request counts."""
    with contextlib.nullcontext() if request.node.get_closest_marker("counts") else take_shortcuts():
        yield


@contextlib.contextmanager
def take_shortcuts():
    """Read embedded stores directly, use uvloop, and start neither git nor the verifier of a data directory."""
    with pytest.MonkeyPatch.context() as patch:
        if os.environ.get("SHORT_SWEEPS") == "1":
            patch.setattr(Connection, "submit_read_for", _submit_read)
            use_uvloop_in_sync_clients(patch)
            patch.setattr(asyncio.events, "new_event_loop", uvloop.new_event_loop)
            patch.setattr(provenance, "_git", lambda *_: None)
            patch.setattr(recovery, "verify_in_child", lambda *_, **__: None)
            patch.setitem(recovery.open_storage.__kwdefaults__, "log_wal_bytes", WAL_BYTES)
        yield


def use_uvloop_in_sync_clients(patch):
    if os.environ.get("SHORT_SWEEPS") == "1":
        patch.setattr(asyncio, "new_event_loop", uvloop.new_event_loop)


def _submit_read(connection, waiter, operation, *arguments, **options):
    """Answer a read from the state machine of an embedded replica, without frames and their queues."""
    result = _query(connection, operation)
    if result is None or isinstance(result, Failed):
        _send_read(connection, waiter, operation, *arguments, **options)
    else:
        connection._view.revision = max(connection._view.revision, result.revision)
        connection._loop.call_soon(_deliver, waiter, result)  # other tasks still run during a read


def _query(connection, operation):
    """Return a read's result, or None if it must be sent: so it overtakes no request, and fails as it would."""
    stream = getattr(connection._stream, "_stream", None)
    if not isinstance(stream, EmbeddedStream) or not isinstance(operation, Get | Range):
        return None
    if stream._stream.ended or connection._closing or not connection.engine.idle:
        return None
    with contextlib.suppress(batches.MalformedOperation, TypeError, ValueError, OverflowError):
        reads = batches.validate_reads(ENCODER.encode([operation]), 1)
        return decode_results(batches.encode_results(stream._engine.state.machine.query(reads)), 1)[0]
    return None


def _deliver(waiter, result):
    if not waiter.done():
        waiter.set_result(result)
