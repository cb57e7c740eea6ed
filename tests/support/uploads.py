"""Uploads without a console, and interruptions of uploads."""

import asyncio
import contextvars

from msgspec.structs import replace

from synod.metadata.storage.codec import encode
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.uploads import new_files
from synod.metadata.uploads.files import register_upload


async def begin_upload(metadata, uri):
    """Register a file that is written without the artifact proxy."""

    async def build(txn):
        if registration := await register_upload(metadata.backend, txn, uri):
            txn.put(metadata.keys.registration(parse_path(uri)), encode(replace(registration, content=None)))

    await metadata.backend.db.transact(None, build, reading=True)


def interrupt(monkeypatch, moment, action):
    """Await ``action`` once, just before or after the next upload without a lock creates its file."""
    init, pending = new_files.NewFileUpload.__init__, [action]

    def patched(upload, backend, choose, create):
        async def interrupted():
            if moment == "before" and pending:
                await asyncio.create_task(pending.pop()(), context=context)
            content = await create()
            if pending:
                await asyncio.create_task(pending.pop()(), context=context)
            return content

        init(upload, backend, choose, interrupted)

    context = contextvars.copy_context()  # outside the upload's transaction
    monkeypatch.setattr(new_files.NewFileUpload, "__init__", patched)
    return pending
