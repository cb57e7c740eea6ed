"""Uploads without a console."""

from msgspec.structs import replace

from synod.metadata.storage.codec import encode
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.uploads.files import register_upload


async def begin_upload(metadata, uri):
    """Register a file that is written without the artifact proxy."""

    async def build(txn):
        if registration := await register_upload(metadata.backend, txn, uri):
            txn.put(metadata.keys.registration(parse_path(uri)), encode(replace(registration, content=None)))

    await metadata.backend.db.transact(None, build, reading=True)
