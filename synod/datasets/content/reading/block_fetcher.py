"""Fetching a file's blocks from the cache or the source, with digest verification."""

from __future__ import annotations

import hashlib
from importlib.util import find_spec
from typing import Final

import msgspec

from synod.datasets.content.cache import Cache
from synod.filestore.chunker import split_into_blocks
from synod.filestore.errors import Changed, ContentError
from synod.filestore.files import Block, File, pack_blocks
from synod.filestore.sources import RangesUnsupported, Source, file_name

DEFAULT_TARGET_BYTES: Final = 4 << 20
"""The target block size for a file of unknown length."""

HEXADECIMAL: Final = frozenset("0123456789abcdef")


class BlockFetcher:
    """Loads verified blocks of one file. Safe for concurrent threads and processes."""

    def __init__(self, file: File, source: Source, cache: Cache, label: str) -> None:
        self.file = file
        self.source = source
        self.cache = cache
        self.label = label
        self.blocks: tuple[Block, ...] = file.blocks
        self._ranges = True
        """False once the server has ignored a range request."""
        self._preloaded: list[bytes] = []

    def preload(self) -> BlockFetcher:
        """Load all blocks into memory, and return this fetcher."""
        self._preloaded = [self.load(number) for number in range(len(self.blocks))]
        return self

    def load(self, number: int) -> bytes:
        """Return the content of a block. Raises `Changed` and `NoData`."""
        if self._preloaded:
            return self._preloaded[number]
        block = self.blocks[number]
        if self.source.path is not None:
            return self._verify(block, self.source.read(block.start, block.end, self.file.size))
        if (found := self.cache.get(block.digest)) is not None:
            return found
        if not self._ranges:
            return self._load_all(number)
        try:
            with self.cache.alone(block.digest):
                if (found := self.cache.get(block.digest)) is not None:
                    return found  # fetched by another reader in the meantime
                content = self._verify(block, self.source.read(block.start, block.end, self.file.size))
                self.cache.put(block.digest, content)
                return content
        except RangesUnsupported:
            self._ranges = False
            return self._load_all(number)

    def _load_all(self, wanted: int) -> bytes:
        """Stream the whole file, cache all its blocks, and return the wanted one."""
        with self.cache.alone(f"all of {self.file.digest}"):
            if (found := self.cache.get(self.blocks[wanted].digest)) is not None:
                return found
            stream, buffer, result = self.source.stream(), bytearray(), b""
            for number, block in enumerate(self.blocks):
                while len(buffer) < block.size and (chunk := next(stream, b"")):
                    buffer += chunk
                content = self._verify(block, bytes(memoryview(buffer)[: block.size]))
                del buffer[: block.size]
                self.cache.put(block.digest, content)
                if number == wanted:
                    result = content
            return result

    def _verify(self, block: Block, content: bytes) -> bytes:
        if hashlib.sha256(content).hexdigest() != block.digest:
            raise _digest_mismatch(self.source.uri, self.label)
        return content


def _digest_mismatch(uri: str, label: str) -> Changed:
    return Changed(
        f"{uri} was changed or truncated after {label} was published: restore it, or publish it as a new version. "
        "A version that is published as a copy, without --no-copy, does not depend on the original"
    )


def index_file(source: Source, digest: str, cache: Cache, label: str) -> File:
    """Compute the block list of a file that has only a whole-file digest. Reads it once and caches the result.

    Raises:
        Changed: the file does not match the digest. The block list is not cached.
        ContentError: the digest is malformed, or its algorithm is unknown.
    """
    algorithm, _, wanted = digest.strip().rpartition(":")
    algorithm, wanted = algorithm.lower().replace("-", "") or "sha256", wanted.lower()
    if algorithm not in hashlib.algorithms_available or not wanted or not HEXADECIMAL.issuperset(wanted):
        raise ContentError(
            f"{digest!r}, the digest of {label}, is not an algorithm and hexadecimal digits, such as sha256:0123…"
        )
    cache_key = f"blocks of {algorithm}:{wanted}"
    if (cached := cache.note(cache_key)) is not None:
        return msgspec.json.decode(cached, type=File)
    with cache.alone(cache_key):
        if (cached := cache.note(cache_key)) is not None:
            return msgspec.json.decode(cached, type=File)
        whole, blocks = hashlib.new(algorithm), []
        for block, content in split_into_blocks(
            source.stream(), DEFAULT_TARGET_BYTES, content_defined=find_spec("numpy") is not None
        ):
            whole.update(content)
            blocks.append(block)
            if source.path is None:
                # Safe before the whole file is verified, because a block is stored under its own digest.
                cache.put(block.digest, content)
        if whole.hexdigest() != wanted:
            raise _digest_mismatch(source.uri, label)
        name = file_name(source.uri)
        # List even a single block: the file's digest may not be SHA-256, so it cannot serve as the block's.
        file = File(name, sum(each.size for each in blocks), f"{algorithm}:{wanted}", pack_blocks(blocks, always=True))
        cache.keep_note(cache_key, msgspec.json.encode(file))
        return file
