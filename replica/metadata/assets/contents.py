"""The data that versions stand for: written with a draft, read by name. `replica.datasets.content` does the work."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from replica.extras import extra
from replica.metadata.arguments import as_text, id_of
from replica.metadata.assets.versions import AssetStore
from replica.metadata.errors import InvalidValue
from replica.metadata.model import Artifact, AssetKind, Ref
from replica.metadata.objects.reader import ObjectReader
from replica.metadata.storage.database import Database

if TYPE_CHECKING:
    from replica.datasets.content import Cache, Data, ReadOptions


class ContentStore:
    """Connects versions with their files."""

    def __init__(self, db: Database, reader: ObjectReader, assets: AssetStore) -> None:
        self._db, self._keys = db, db.keys
        self._reader = reader
        self._assets = assets

    async def open(
        self, ref: str | Ref, *, at: int | None, cache: Cache | None, storage_options: Mapping[str, Any] | None
    ) -> Data:
        """The data of a version, such as ``hospital@1.0.0``: its files, and the table in them.

        Nothing is read yet, and reading, which is done with the answer, waits for disks and networks: within asyncio,
        use ``asyncio.to_thread(data.to_pandas)``. Without a name, only see that there is a store laid out as this
        package has it, which other calls do themselves.

        Args:
            ref: an alias, ``name@latest``, ``name@1.2.3``, a name, or the artifact itself.
            at: the revision at which the name is looked up.
            cache: where blocks are kept on this machine.
            storage_options: what fsspec needs to reach the files, such as a key.

        Raises:
            NotFound: nothing is called so.
            NeedsTotalOrder, WrongLayout: there is no metadata store here.
        """

        from replica.datasets.content import Data

        revision = await self._db.at(at)
        found = await (
            self._assets.resolve(ref, at=revision) if isinstance(ref, str) else self._reader.get(ref, at=revision)
        )
        if not isinstance(found, Artifact):
            raise InvalidValue(f"{found.label} is no artifact, and has no data")
        is_package = found.type == "synod.package"
        parts = await self._reader.neighbours(found, b"ud", revision, Artifact) if is_package else []
        return Data(found, parts, cache=cache, storage_options=storage_options)

    async def draft(
        self,
        kind: AssetKind,
        name: str,
        *,
        of: Iterable[Ref] = (),
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None = None,
        data: Any = None,
        key: str | Iterable[str] | None = None,
        options: ReadOptions | Mapping[str, Any] | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Artifact:
        """Begin a new version of an asset, which comes to be with its first draft.

        Args:
            of: what it is made of: versions (or other artifacts) that it depends on.
            uri, digest: where its bytes are, and their digest: ``sha256:`` and hexadecimal digits.
            properties: any JSON values; `find` takes them as ``properties.NAME`` without a declaration.
            data: a frame, which is written; or the path of a file or folder. Either is digested. With ``uri``, that is
                where it is put.
            key: the columns of the data that say which entity a row is about. An annotation or a split has that of the
                data set it is ``of``, unless told otherwise.
            options: how the files are read as a table, such as ``{"header": False}``; stored with the version.
            storage_options: what fsspec needs to reach the files; not stored.

        Raises:
            InvalidValue: the asset is of another kind.
            NotFound, WrongState: something in ``of`` is not there, or was purged.
            ContentError: the data cannot be read or written, as its text says. There is no draft then.
        """
        if data is None:
            if options is not None:
                raise InvalidValue("options say how to read the data that are given with them (data=)")
            if key is not None:
                raise InvalidValue("a key is a column of the data that are given with it (data=)")
            return await self._assets.draft(kind, name, of=of, uri=uri, digest=digest, properties=properties)
        if digest:
            raise InvalidValue("the digest of data that are given is worked out: leave digest= out")
        with extra("data", "numpy", "pyarrow"):
            from replica.datasets.content.manifest import MANIFEST
            from replica.datasets.content.writing import key_of, write

        parts = [id_of(each) for each in of]
        revision = await self._db.at(None)
        known = [each for each in await self._reader.objects_at(parts, revision) if isinstance(each, Artifact)]
        columns = key_of(known if kind in {"annotation", "split"} else [], key)
        place, found, manifest = await asyncio.to_thread(
            write, data, name, uri=as_text("uri", uri), key=columns, options=options, storage_options=storage_options
        )
        described = {**(properties or {}), MANIFEST: manifest.as_property()}
        return await self._assets.draft(kind, name, of=parts, uri=place, digest=found, properties=described)
