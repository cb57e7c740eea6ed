"""The end of a presigned upload. S3 completes it only at its *origin*, the key that it was created for.

The origin of a new file is its real key, so nothing is copied. A file that replaces another is staged, because another
store may claim the old one during the transfer.

If a new file's place has changed by the end, it is completed at its origin all the same, copied, and removed there. The
origin is retired first, so that no upload follows it there and meets a late DELETE. Only a file with the upload's mark
is ever copied or removed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from replica.client.errors import Overloaded
from synod.console.artifacts.root import ArtifactRoot
from synod.console.mlflow.run_paths import ProxyPaths
from synod.console.mlflow.uploads import DIGEST_WAIT_S, Upload
from synod.console.mlflow.version_copies import parse_group
from synod.filestore.errors import Changed, NoData
from synod.metadata.mlflow.api.errors import MlflowError, not_found
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.manifests import find_references, require_mutable

_RESERVED: Final = b"p"
"""The value of a retirement whose path was free, and holds a file only until that has been copied."""


class PresignedFile:
    """One presigned upload. Every method may be repeated, and does only what is left.

    Args:
        mark: see `StoredObject.mark`. It is derived from the client's authorized path.
        origin: as the client has returned it, not yet verified; empty for a staged file.
        upload: its id in S3.
    """

    def __init__(self, root: ArtifactRoot, store: MlflowStore, *, mark: str, origin: str, upload: str) -> None:
        assert root.s3 is not None
        self._s3 = root.s3
        self._root, self._store, self._backend = root, store, store.metadata.backend
        self._mark, self._upload, self._is_staged = mark, upload, not origin
        self._origin = origin or root.s3.staging_path(mark)

    async def complete(self, pending: Upload, etags: Sequence[str]) -> None:
        """Store and record the file at the place that its path has now."""
        try:
            await pending.replace(lambda path: self._write(etags, path), DIGEST_WAIT_S, self._prepare)
        except Changed:
            raise MlflowError(
                "RESOURCE_CONFLICT",
                "Another writer has stored a file at the same path during this upload, and that file must now be kept. "
                "Nothing was changed: upload it again.",
            ) from None
        except NoData:
            raise not_found("The upload has ended, or its file was deleted meanwhile. Upload it again.") from None
        await self._remove_origin(pending.stored)  # after an error, the client's retry needs it

    async def abort(self, path: str) -> None:
        """Remove what is left of the upload, given the place that its path has now."""
        await self._verify_origin(path)
        await asyncio.to_thread(self._s3.abort, self._origin, self._upload)
        await self._remove_origin(path)

    async def _verify_origin(self, path: str) -> None:
        """Raise `MlflowError` unless the client's path, whose place is ``path``, may have stood for the origin."""
        paths = ProxyPaths(self._root, self._store, self._backend.db.newest_revision)
        if not (self._is_staged or self._origin == path or await paths.is_same_file(self._origin, path)):
            raise not_found("There is no such upload to this path. Nothing was changed.")

    async def _prepare(self, path: str) -> None:
        """Reserve the origin if the file has to pass through it. Raises `Overloaded` while another upload does."""
        await self._verify_origin(path)
        if self._is_staged or self._origin == path:
            return
        if (found := await asyncio.to_thread(self._s3.head, self._origin)) is not None:
            if found.mark not in {"", self._mark} and await self._is_reserved():  # clients repeat the call on this
                raise Overloaded("another upload to the same path is being completed, and this one was not stored yet")
            return
        backend, file = self._backend, parse_group(self._root.uri_of(self._origin))
        reading = TransactionBuilder(backend.db, reading=True, revision=backend.db.newest_revision)
        await require_mutable(backend, reading, file, await find_references(backend, reading, file))
        await backend.files.retire(file, [file.inner], value=_RESERVED)

    def _write(self, etags: Sequence[str], path: str) -> None:
        s3 = self._s3
        if (stored := s3.head(path)) and stored.mark == self._mark:
            return
        if self._origin == path:
            s3.complete(path, self._upload, etags)
            return
        if (file := s3.head(self._origin)) is None:
            with suppress(NoData, Changed):  # an earlier request may have got through
                (s3.complete if self._is_staged else s3.complete_new)(self._origin, self._upload, etags)
            if (file := s3.head(self._origin)) is None:
                raise NoData(f"there is no file at {self._origin!r}")
        if file.mark != self._mark:
            raise Changed(f"another file is at {self._origin!r}")
        s3.copy(file, path)

    async def _remove_origin(self, path: str) -> None:
        """Remove the file that was there only to be copied. One that an earlier call has stored in place must stay."""
        if self._origin == path or not (self._is_staged or await self._is_reserved()):
            return
        if (file := await asyncio.to_thread(self._s3.head, self._origin)) and file.mark == self._mark:
            await asyncio.to_thread(self._s3.remove, self._origin)

    async def _is_reserved(self) -> bool:
        """Return True if a file at the origin is there only to be copied."""
        db, key = self._backend.db, self._backend.keys.retirement(parse_group(self._root.uri_of(self._origin)))
        retirement = await db.get_key(key, db.newest_revision)
        return retirement is not None and retirement.value == _RESERVED
