"""The files of asset versions: stores them when a draft is created, and opens them, via `synod.datasets.content`."""

from __future__ import annotations

import asyncio
import logging
import os
import uuid
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from replica.client import SynodError
from replica.extras import extra
from synod.datasets.interfaces import ANNOTATION, SPLIT
from synod.metadata.assets.references import Resolver
from synod.metadata.assets.versions import AssetStore, validate_asset_name
from synod.metadata.model import ARCHIVED, PUBLISHED, Artifact, Asset, AssetKind, Bump, Ref
from synod.metadata.model.arguments import as_uri, id_of
from synod.metadata.model.errors import InvalidValue, MetadataError, NotFound
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.objects.input_records import PUBLISHED_IN_TAG, PUBLISHED_TYPES, enclosing_run
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.tags import TagStore
from synod.metadata.objects.writer import ObjectWriter
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_paths import parse_path, to_location, upload_directory
from synod.metadata.storage.keys import EdgeCode

if TYPE_CHECKING:
    from synod.datasets.content import Cache, Data, ReadOptions
    from synod.datasets.content.publishing.version_files import LastVersion

_log = logging.getLogger("synod.datasets")


class ContentStore:
    """Connects versions with their files."""

    def __init__(
        self,
        db: Database,
        reader: ObjectReader,
        writer: ObjectWriter,
        assets: AssetStore,
        resolver: Resolver,
        *,
        tags: TagStore,
        progress_bar: Callable[[str], AbstractContextManager[Callable[[int, int], None]]],
    ) -> None:
        self._db, self._progress_bar = db, progress_bar
        self._reader, self._writer = reader, writer
        self._assets = assets
        self._resolver, self._tags = resolver, tags

    async def open(
        self, ref: str | Ref, *, at: int | None, cache: Cache | None, storage_options: Mapping[str, Any] | None
    ) -> Data:
        """See `AsyncMetadata.open`."""

        from synod.datasets.content import Data

        revision = await self._db.at(at)
        found = await (
            self._resolver.resolve(ref, at=revision) if isinstance(ref, str) else self._reader.get(ref, at=revision)
        )
        if not isinstance(found, Artifact):
            raise InvalidValue(f"{found.label} is not an artifact, so it has no data")
        is_package = found.type == "synod.package"
        parts = await self._reader.neighbours(found, EdgeCode.DEPENDENCIES, revision, Artifact) if is_package else []
        access = await self._db.artifact_root.locate(None, storage_options)
        return Data(found, parts, cache=cache, storage_options=access.options)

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
        copy: bool | None = None,
        unique: bool = True,
        inherit: bool | None = None,
        add: bool = False,
        publish: Bump | None = None,
    ) -> Artifact:
        """Create a draft version of an asset. The first draft creates the asset.

        Args:
            of: the versions or other artifacts that it depends on.
            uri, digest: the location of its files, and their digest as ``sha256:`` and hexadecimal digits.
            properties: any JSON values; `find` accepts them as ``properties.NAME`` without a declaration.
                The password or signature of a URL in them is masked, except for a model.
            data: a data frame to write, or the path of a file or directory. Its digest is computed. If ``uri`` is
                given, the data is stored there.
            key: the columns that identify a row. An annotation or split defaults to the key of the data set in ``of``.
            options: how to read the files as a table, such as ``{"header": False}``; stored with the version.
            storage_options: passed to fsspec; not stored.
            copy: False points at the files where they are, so they must not change. By default local files are copied
                to where frames are stored, and so is a URL with a password or a signature. True copies any URI.
            unique: False lets an annotation have several rows per key, such as the boxes of an image.
            inherit: True takes the key and the read options that are not given from the asset's latest version.
                Otherwise any that are left out are logged as a warning, unless ``inherit`` is False. True also
                warns of each column that is missing or whose type has changed, and of the lines that an inherited
                ``skip_rows`` skips. It refuses the data if those lines are evidently part of the table.
            add: True keeps the files of the latest version, and adds the given ones, which replace those of the same
                name. It implies ``inherit`` unless that is False.
            publish: publish it in the same transaction, with this ``bump``, so that an interruption leaves no draft.

        Raises:
            InvalidValue: the asset is of another kind, a URL with a secret would be stored, or a cluster has no
                artifact root and ``copy`` is not given.
            NotFound, WrongState: an artifact in ``of`` does not exist, or was purged.
            ContentError: the data cannot be read or written. No draft is created.
        """
        if not unique and (kind != "annotation" or data is None):
            raise InvalidValue("unique=False is for an annotation with data=")
        uri = as_uri(uri)
        if data is None:
            _require_no_data_arguments(copy=copy, add=add, inherit=inherit, options=options, key=key)
            given: dict[str, Any] = {"uri": uri, "digest": digest, "properties": properties}
            return await self._note_run(await self._assets.create_draft(kind, name, of, publish=publish, **given))
        if digest:
            raise InvalidValue("the digest is computed from data=, so leave digest= out")
        with extra("data", "numpy", "pyarrow"):
            from synod.datasets.content.manifest import MANIFEST
            from synod.datasets.content.publishing.inheritance import Predecessor
            from synod.datasets.content.publishing.publisher import key_of, write

        parts = [id_of(each) for each in of]
        path = os.fspath(data) if isinstance(data, str | os.PathLike) else None
        inherit = True if add and inherit is None else inherit
        revision, store = await asyncio.gather(self._db.at(None), self._writer.files.identity.ensure())
        if managed := await self._is_copied(path, uri, copy, add=add):
            top, storage_options = await self._data_location(storage_options)
            uri = f"{top}{upload_directory(store, 'data', f'd-{uuid.uuid4().hex}')}/"
        known = await self._assets.artifacts(parts, revision)
        columns = key_of(known if kind in {"annotation", "split"} else [], key)
        needs_latest = inherit is not False or (managed and path is not None)
        asset, latest = await self._latest(kind, name, revision) if needs_latest else (None, None)
        last = _last_version(name, latest, uri, storage_options, add=add) if managed else None
        previous = Predecessor(None if inherit is False else latest, storage_options, is_frame=path is None)
        own_options = options
        if inherit:
            options = await asyncio.to_thread(previous.complete, options)
            if key is None and previous.manifest.key:
                columns, unique = previous.manifest.key, unique and previous.manifest.unique
        explain_errors = previous.explain_errors(own_options) if inherit else nullcontext()
        check = partial(previous.check_rows, own_options, is_addition=add) if inherit else None
        async with self._discarding(uri if managed else "", storage_options):
            with explain_errors, self._progress_bar(f"uploading {name}") as progress:
                store_data = partial(write, options=options, storage_options=storage_options, progress=progress)
                location, found, manifest = await asyncio.to_thread(
                    store_data,
                    data,
                    name,
                    uri=uri,
                    key=columns,
                    unique=unique,
                    check=check,
                    last=last,
                    is_private=managed,
                )
            has_key = key is not None or bool(columns)
            await asyncio.to_thread(previous.warn_of_omissions, options, manifest, has_key=has_key)
            if inherit:
                await asyncio.to_thread(previous.warn_of_changed_columns, own_options, manifest)
            content = {**(properties or {}), MANIFEST: manifest.as_property()}
            fields: dict[str, Any] = {"uri": location, "digest": found, "properties": content}
            draft = await self._assets.create_draft(
                kind, name, parts, register=managed, publish=publish, extends=asset if add else None, **fields
            )
        return await self._note_run(draft)

    @asynccontextmanager
    async def _discarding(self, upload: str, storage_options: Mapping[str, Any] | None) -> AsyncIterator[None]:
        """Remove a new upload, if there is one, after a refusal. No purge would find those cells."""
        from synod.filestore.errors import ContentError, Unavailable
        from synod.metadata.storage.file_storage import StoredDirectory

        try:
            yield
        except (ContentError, MetadataError) as error:
            if (path := parse_path(upload)) is not None and not isinstance(error, Unavailable):
                directory = StoredDirectory(path.root, path.directory, storage_options)
                with suppress(SynodError, ContentError, OSError):  # left to `gc`
                    if (files := await asyncio.to_thread(directory.files)) and await self._writer.files.abandon(path):
                        await asyncio.to_thread(directory.remove, files, lambda: None)
                        await asyncio.to_thread(directory.remove_empty_directories)
            raise

    async def _is_copied(self, path: str | None, uri: str, copy: bool | None, *, add: bool) -> bool:
        """Return True if the store keeps the data at a path or URI, or a frame for None. Raises `InvalidValue`."""
        from synod.filestore.sources import LOCATION_VARIABLE, default_location, local_path

        if add and (path is None or copy is False or uri):
            raise InvalidValue("add=True (--add) copies a file or directory, so it takes no frame, uri or copy=False")
        if uri or path is None:
            return not uri
        if copy is False:
            as_uri(path)
        if copy is not None:
            return copy
        # Without its secret, which is never stored, no reader could fetch such a URL.
        if not (add or local_path(path) is not None or redact_urls(path) != path):
            return False
        locator = self._db.artifact_root
        if locator.is_cluster and not os.environ.get(LOCATION_VARIABLE) and await locator.recorded() is None:
            error = InvalidValue(
                f"this cluster has no artifact root to keep a copy of {redact_urls(path)}, so nothing was published"
            )
            error.advice = (
                f"record one with `synod md root`; or pass --copy (copy=True) for a copy in "
                f"{to_location(default_location())}, which other machines may not see; or --no-copy (copy=False) to "
                "point at files that never change"
            )
            raise error
        return True

    async def _note_run(self, draft: Artifact) -> Artifact:
        """Record the run inside which a draft was created: its inputs may have gone into the draft."""
        if draft.type in PUBLISHED_TYPES and (run := enclosing_run()) is not None:
            await self._tags.tag(draft, {PUBLISHED_IN_TAG: run.key})
        return draft

    async def _latest(self, kind: AssetKind, name: str, revision: int) -> tuple[Asset | None, Artifact | None]:
        """Return an asset with its newest published version, or else its newest archived one."""
        validate_asset_name(kind, name)
        try:
            asset = await self._assets.asset(name, at=revision)
        except NotFound:
            return None, None
        published = await self._assets.newest(asset.id, {PUBLISHED}, revision)
        return asset, published or await self._assets.newest(asset.id, {ARCHIVED}, revision)

    async def package(
        self, name: str, of: Iterable[Ref], *, bump: Bump = "revision", properties: Mapping[str, Any] | None = None
    ) -> Artifact:
        """Publish a package: one version that pins all inputs of a training. Everything in ``of`` must be published.

        Logs a warning if samples are in none of its splits, as when a data set has grown since it was split.
        """
        package, parts = await self._assets.package(name, of, bump=bump, properties=properties)
        splits = [each for each in parts if each.type == SPLIT and each.uri and each.digest]
        others = [each for each in parts if each.type not in {SPLIT, ANNOTATION}]
        if splits and len(others) == 1 and others[0].digest:
            for message in await self._check_coverage(package, others[0], splits):
                _log.warning("%s: %s", package.name, message)
        return package

    async def _check_coverage(self, package: Artifact, dataset: Artifact, splits: list[Artifact]) -> list[str]:
        """Describe the samples that are in no split. A failure is described too, because the package is published."""
        from synod.datasets.content import ContentError, Data

        try:
            outdated = []
            for split in splits:
                sources = await self._db.read_ids(
                    self._db.keys.edges_of(split.id, EdgeCode.DEPENDENCIES), package.revision
                )
                if dataset.id not in sources:
                    outdated.append(split.name or "")
            access = await self._db.artifact_root.locate(None, None)
            data = Data(package, [dataset, *splits], storage_options=access.options)
            return await asyncio.to_thread(data._describe_unassigned, outdated)
        except (SynodError, ContentError, ImportError, OSError, Warning) as error:
            return [f"published without checking that its splits cover the data set: {error}"]

    async def _data_location(self, storage_options: Mapping[str, Any] | None) -> RootAccess:
        """Return where frames and copies go: ``SYNOD_DATA_FOLDER``, the recorded root, or the home directory."""
        from synod.filestore.sources import LOCATION_VARIABLE, default_location

        locator = self._db.artifact_root
        if not os.environ.get(LOCATION_VARIABLE):
            if (record := await locator.recorded()) is not None:
                self._writer.add_root(record.root)
                return RootAccess(record.root, (await locator.locate(None, storage_options, write=True)).options)
            locator.warn_if_private(default_location(), LOCATION_VARIABLE)
        return RootAccess(default_location(), storage_options)


def _require_no_data_arguments(*, copy: bool | None, add: bool, inherit: bool | None, options: Any, key: Any) -> None:
    """Raise `InvalidValue` for an argument of `ContentStore.draft` that has no meaning without data."""
    if copy or add:
        raise InvalidValue(f"{'copy' if copy else 'add'}=True copies the data, so it needs data=")
    if options is not None or inherit:
        given = "inherit=" if inherit else "options="
        raise InvalidValue(f"{given} describes how to read the data, so it needs data=")
    if key is not None:
        raise InvalidValue("key= names columns of the data, so it needs data=")


def _last_version(
    name: str, latest: Artifact | None, upload: str, storage_options: Mapping[str, Any] | None, *, add: bool
) -> LastVersion | None:
    """Return the files that the version in a new upload directory may reuse, or extend."""
    from synod.datasets.content.publishing.version_files import LastVersion
    from synod.metadata.assets.stored_files import file_set

    if latest is None or not lists_files(latest):
        if add:
            raise InvalidValue(f"{name!r} has no version with files to add to: publish it without add=True (--add)")
        return None
    # Any writer can set a version's URI, so only this store's own uploads in the same root count as copies.
    old, new = parse_path(latest.uri), parse_path(upload)
    is_reusable = (
        old is not None and new is not None and (old.kind, old.root, old.store) == (new.kind, new.root, new.store)
    )
    return LastVersion(
        file_set(latest, storage_options), is_reusable, is_extended=add, created_ms=latest.create_time_ms
    )
