"""The files of one artifact: its manifest, and verified access to each file."""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from synod.datasets.content.cache import Cache
from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.datasets.content.reading.block_fetcher import BlockFetcher, index_file
from synod.datasets.content.reading.file_reader import FileReader
from synod.filestore.errors import NoData, Unchecked
from synod.filestore.files import File
from synod.filestore.listing import check_name
from synod.filestore.sources import Source, file_name, names_directory


def manifest_directory(uri: str, stub: Manifest) -> str:
    """Return the directory of an external manifest. One in the directory of an upload has moved with its file."""
    parent = uri.rpartition("/")[0] + "/"
    upload = re.search(r"/[^/]+[0-9a-f]{16}/\Z", stub.external_uri)
    return parent if upload and parent.endswith(upload[0]) else stub.external_uri or uri


class FileSet:
    """The files that an artifact's URI, digest and properties describe. Nothing is read before it is needed.

    ``locations`` has the sources of the files that are not in the directory at the URI, by name.
    """

    def __init__(
        self,
        uri: str,
        digest: str,
        properties: Mapping[str, Any],
        *,
        label: str,
        cache: Cache,
        storage_options: Mapping[str, Any] | None = None,
        locations: Mapping[str, Source] | None = None,
    ) -> None:
        self._locations = locations or {}
        self.uri, self.digest, self.label, self.cache = uri, digest, label, cache
        self.is_directory = names_directory(uri)
        self._stored = properties.get(MANIFEST)
        self._options = storage_options
        self._root = Source(uri, storage_options)

    @property
    def is_local(self) -> bool:
        """True if the files are on this machine."""
        return self._root.path is not None

    @property
    def cache_key(self) -> str:
        """Identifies the bytes. The digest alone does not: reads verify the manifest's blocks, whatever it claims."""
        return repr((self.digest, self._stored))

    @functools.cached_property
    def manifest(self) -> Manifest:
        """The result of `read_manifest`."""
        return self.read_manifest()

    def read_manifest(self) -> Manifest:
        """Return the whole manifest. An artifact that has only a digest is read once to make one.

        Raises:
            NoData: there is nothing at the URI.
            Unchecked: the artifact has no digest.
            Changed: the file, or an external manifest, does not match its digest.
            UnsafeName: the manifest names a file outside the directory.
        """
        if self._stored is None:
            return self._from_digest()
        manifest = Manifest.of_property(self._stored, self.label)
        if (external := manifest.external) is not None:
            directory = Source(manifest_directory(self.uri, manifest), self._options)
            source = directory.child(check_name(external.name))
            with FileReader(BlockFetcher(external, source, self.cache, self.label)) as reader:
                manifest = Manifest.of_compressed(reader.read(), self.label)
        if manifest.layout == 1 and not manifest.format and not self.is_directory and "?" in self.uri:
            # Layout 1 took the query of a URL for a part of the name, which hid the format.
            return replace(manifest, files=tuple(replace(each, name=file_name(self.uri)) for each in manifest.files))
        if self.is_directory:
            for file in manifest.files:
                check_name(file.name)
        return manifest

    def _from_digest(self) -> Manifest:
        if not self.digest:
            raise Unchecked(
                f"{self.label} names no digest, so {self.uri} cannot be verified: "
                "publish a version with digest=, or with data=, which computes it"
            )
        if self.is_directory:
            raise NoData(f"{self.label} names a directory but not its files: publish a version with data=")
        # The cache knows the content by its digest, perhaps under another name.
        file = replace(index_file(self._root, self.digest, self.cache, self.label), name=file_name(self.uri) or "data")
        return Manifest(files=(file,))

    def open(self, file: File) -> FileReader:
        """Open one of the manifest's files."""
        return FileReader(self.fetcher(file))

    def fetcher(self, file: File) -> BlockFetcher:
        """Return the loader of a file's blocks."""
        return BlockFetcher(file, self.source(file), self.cache, self.label)

    def source(self, file: File) -> Source:
        """Return where a file is stored."""
        return self._locations.get(file.name) or (self._root.child(file.name) if self.is_directory else self._root)
