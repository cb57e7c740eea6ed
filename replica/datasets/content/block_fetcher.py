"""The blocks of one file: from the cache, or from where the file lies, and never unless their digest is right."""

from __future__ import annotations

import hashlib
from importlib.util import find_spec
from typing import Final

import msgspec

from replica.datasets.content.cache import Cache
from replica.datasets.content.chunker import blocks_of
from replica.datasets.content.errors import Changed, ContentError
from replica.datasets.content.manifest import Block, File, packed
from replica.datasets.content.sources import NoRanges, Source, file_name

LEARNT_USUAL: Final = 4 << 20
"""The usual size of the blocks of a file whose length is not known beforehand."""

HEXADECIMAL: Final = frozenset("0123456789abcdef")


class Fetcher:
    """Gives blocks of a file. May be used by several threads and processes at once."""

    def __init__(self, file: File, source: Source, cache: Cache, whose: str) -> None:
        self.file = file
        self.source = source
        self.cache = cache
        self.whose = whose
        self.blocks: tuple[Block, ...] = file.blocks
        self._ranges = True
        """As far as is known, the server answers with the range that it is asked for."""

    def load(self, number: int) -> bytes:
        """The content of a block. Raises `Changed` and `NoData`."""
        block = self.blocks[number]
        if self.source.path is not None:
            return self._checked(block, self.source.read(block.start, block.end, self.file.size))
        if (found := self.cache.get(block.digest)) is not None:
            return found
        if not self._ranges:
            return self._load_all(number)
        try:
            with self.cache.alone(block.digest):
                if (found := self.cache.get(block.digest)) is not None:
                    return found  # somebody else has fetched it meanwhile
                content = self._checked(block, self.source.read(block.start, block.end, self.file.size))
                self.cache.put(block.digest, content)
                return content
        except NoRanges:
            self._ranges = False
            return self._load_all(number)

    def _load_all(self, wanted: int) -> bytes:
        """Read the file from its beginning, keep all of its blocks, and answer one."""
        with self.cache.alone(f"all of {self.file.digest}"):
            if (found := self.cache.get(self.blocks[wanted].digest)) is not None:
                return found
            stream, held, answer = self.source.stream(), bytearray(), b""
            for number, block in enumerate(self.blocks):
                while len(held) < block.size and (piece := next(stream, b"")):
                    held += piece
                content = self._checked(block, bytes(memoryview(held)[: block.size]))
                del held[: block.size]
                self.cache.put(block.digest, content)
                if number == wanted:
                    answer = content
            return answer

    def _checked(self, block: Block, content: bytes) -> bytes:
        if hashlib.sha256(content).hexdigest() != block.digest:
            raise changed(self.source.uri, self.whose)
        return content


def changed(uri: str, whose: str) -> Changed:
    """The error for it."""
    return Changed(
        f"{uri} is not what {whose} was published with: it was changed or cut off since. Put the right file back, or "
        "publish what is there now as a new version"
    )


def learn(source: Source, digest: str, cache: Cache, whose: str) -> File:
    """The blocks of a file of which nothing but its digest is known; all of it is read once, and what is noted stays.

    Raises:
        Changed: it has another digest. Nothing was kept.
        ContentError: nobody knows how the digest was made.
    """
    algorithm, _, wanted = digest.strip().rpartition(":")
    algorithm, wanted = algorithm.lower().replace("-", "") or "sha256", wanted.lower()
    if algorithm not in hashlib.algorithms_available or not wanted or not HEXADECIMAL.issuperset(wanted):
        raise ContentError(
            f"{digest!r}, the digest of {whose}, is no algorithm and hexadecimal digits, such as sha256:0123…"
        )
    about = f"blocks of {algorithm}:{wanted}"
    if (noted := cache.note(about)) is not None:
        return msgspec.json.decode(noted, type=File)
    with cache.alone(about):
        if (noted := cache.note(about)) is not None:
            return msgspec.json.decode(noted, type=File)
        whole, blocks = hashlib.new(algorithm), []
        for block, content in blocks_of(source.stream(), LEARNT_USUAL, content_defined=find_spec("numpy") is not None):
            whole.update(content)
            blocks.append(block)
            if source.path is None:
                # Kept by its own digest: it can be mistaken for nothing, whatever the whole turns out to be.
                cache.put(block.digest, content)
        if whole.hexdigest() != wanted:
            raise changed(source.uri, whose)
        name = file_name(source.uri)
        # The digest of a single block is that of the file, which need not be SHA-256 here.
        file = File(name, sum(each.size for each in blocks), f"{algorithm}:{wanted}", packed(blocks, always=True))
        cache.keep_note(about, msgspec.json.encode(file))
        return file
