"""Gives a store the records that a client of layout 2 would have left."""

from replica.client import Put
from replica.kv.operations import Transaction
from synod.metadata.metrics.summaries import add_points, replacement_writes
from synod.metadata.storage.codec import encode
from synod.metadata.storage.point_keys import WINDOW_STEPS


async def to_layout_2(store, keys):
    """Drop what layout 2 does not have: past states, references to files, and the progress of a migration."""
    for prefix in (keys.past_states, keys.references, keys.prefix + b"U/"):
        await store.delete_range(prefix=prefix)
    await store.put(keys.layout, b"2")


async def write_chunks(md, owner, name, points, writer=None):
    """Store points as chunks, with the summary of a new writer, or of MLflow's API."""
    db, keys, windows = md.backend.db, md.keys, {}
    for point in sorted(points, key=lambda point: point.step):
        windows.setdefault(point.step // WINDOW_STEPS, []).append(point)
    writes = [
        Put(keys.metric(owner, name, window) + b"%016x" % await db.serial(), encode(chunk))
        for window, chunk in windows.items()
    ]
    summary = add_points(None, name, points, 0, from_mlflow=writer is not None)
    writes += replacement_writes(keys, owner, None, summary, writer=await db.serial() if writer is None else writer)
    await md.store.execute(Transaction((), tuple(writes), ()))
