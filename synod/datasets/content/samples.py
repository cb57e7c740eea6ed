"""Random access to a version's rows or files, for training loops.

`Rows`, `Files` and `Shard` are sequences, so PyTorch's DataLoader takes them as map-style data sets and divides them
among its workers. Nothing here imports PyTorch.
"""

from __future__ import annotations

import ctypes
import inspect
import multiprocessing
import operator
import os
import sys
import traceback
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, chain, islice
from multiprocessing.context import get_spawning_popen
from pathlib import Path
from typing import Any, Final, Literal, SupportsIndex

from replica.extras import extra
from synod.datasets.content.layouts.class_directories import ClassLabels
from synod.datasets.content.manifest import PATH
from synod.datasets.content.reading.fileset import FileSet
from synod.datasets.content.reading.prefetcher import Prefetcher
from synod.filestore.errors import ContentError
from synod.filestore.files import File

Transform = Callable[[dict[str, Any]], Any]

CALLERS_MAX: Final = 12
"""How many frames are searched for a sampler."""


class Samples(ABC):
    """A sequence of samples that can be pickled and used in forked children."""

    _last_start = -1
    """The first index of the last access."""
    mixed_splits: tuple[str, ...] = ()
    """The names of the splits, if the samples are those of several."""

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def _sample(self, index: int) -> Any:
        """Return the sample at a valid, non-negative index."""

    def _expect(self, indices: Iterable[int]) -> None:  # noqa: B027 - only remote files are prefetched
        """Announce the samples that will be read next, in order."""

    def __getitem__(self, index: SupportsIndex | slice) -> Any:
        if isinstance(index, slice):
            return list(self._stream(range(len(self))[index]))
        return self._read([index])[0]

    def __getitems__(self, indices: Sequence[SupportsIndex]) -> list[Any]:
        """Return a batch of samples, as PyTorch's DataLoader requests it. Its remote files are fetched concurrently."""
        if type(self).__getitem__ is not Samples.__getitem__:  # the loader would bypass the override
            return [self[each] for each in indices]
        return self._read(indices)

    def _read(self, indices: Sequence[SupportsIndex]) -> list[Any]:
        count, positions = len(self), [operator.index(each) for each in indices]
        if outside := [each for each in positions if not -count <= each < count]:
            raise IndexError(f"there is no sample {outside[0]}; there are {count}")
        positions = [each % count for each in positions]
        if positions:
            self._predict(positions, count)
        return [self._sample(each) for each in positions]

    def _predict(self, batch: list[int], count: int) -> None:
        """Expect a batch and, if the reader is going through the samples in order, its later batches."""
        start, size = batch[0], len(batch)
        step = size * _worker()[1]  # a DataLoader deals its batches to the workers in turn
        in_order = start - self._last_start == step and batch[-1] - start == size - 1
        self._last_start = start
        if in_order:
            batches = (range(first, min(first + size, count)) for first in range(start + step, count, step))
            self._expect(chain(batch, chain.from_iterable(batches)))
        elif size > 1:
            self._expect(batch)

    def __iter__(self) -> Iterator[Any]:
        return self._stream(range(len(self)))

    def _stream(self, indices: range) -> Iterator[Any]:
        self._expect(indices)
        try:
            yield from map(self._sample, indices)
        finally:
            self._expect(())

    def shard(
        self,
        *,
        seed: int | None = None,
        rank: int | None = None,
        world_size: int | None = None,
        remainder: Literal["keep", "drop", "pad"] = "keep",
    ) -> Shard:
        """Return this rank's share of the samples. Raises `ContentError` if they are those of several splits.

        A shard replaces a ``DistributedSampler``. Lightning and Trainer add their own, so give them all samples.

        Args:
            seed: shuffles the samples if given. All ranks must use the same seed.
            rank: by default that of ``torch.distributed``, else ``RANK``, else 0.
            world_size: by default that of ``torch.distributed``, else ``WORLD_SIZE``, else 1.
            remainder: with ``keep`` every sample is in exactly one shard, and lengths differ by at most one. ``drop``
                and ``pad`` give equal lengths by leaving out or repeating fewer than ``world_size`` samples.
        """
        if (rank is None) != (world_size is None):
            raise ValueError("give both rank and world_size, or neither")
        rank, world_size = _distributed() if rank is None or world_size is None else (rank, world_size)
        if splits := self.mixed_splits:
            raise ContentError(
                f"a shard would mix the splits {', '.join(splits)}: choose one with split({splits[0]!r})"
            )
        return Shard(self, seed, rank, world_size, remainder)


class Rows(Samples):
    """Rows as dicts, from a memory-mapped Arrow file in the cache that all processes share."""

    def __init__(self, materialize: Callable[[], Path], transform: Transform | None) -> None:
        self._materialize, self._transform = materialize, transform
        self._path = materialize()
        self._map()

    def _map(self) -> None:
        import pyarrow as pa

        if not self._path.exists():  # evicted, or this is another machine
            self._path = self._materialize()
        reader = pa.ipc.open_stream(pa.memory_map(str(self._path)))
        self._schema, self._batches = reader.schema, list(reader)
        self._starts = [0, *accumulate(map(len, self._batches))]

    def _to_arrow(self) -> Any:
        import pyarrow as pa

        return pa.Table.from_batches(self._batches, self._schema)

    def __getstate__(self) -> tuple[Any, ...]:
        return self._materialize, self._transform, self._path

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        self._materialize, self._transform, self._path = state
        self._map()

    def __len__(self) -> int:
        return self._starts[-1]

    def _sample(self, index: int) -> Any:
        number = bisect_right(self._starts, index) - 1
        (row,) = self._batches[number].slice(index - self._starts[number], 1).to_pylist()
        return row if self._transform is None else self._transform(row)


class FileSamples(Samples):
    """Samples that each have a file."""

    @abstractmethod
    def file(self, index: int) -> File:
        """Return the file of a sample, or the first of its files."""

    @abstractmethod
    def _columns(self) -> dict[str, Any]:
        """Return the samples' labels and metadata as Arrow arrays."""

    def describe(self) -> Any:
        """Return an Arrow table of each sample's ``relative path``, labels and metadata, without reading its file."""
        with extra("data"):
            import pyarrow as pa

        paths = pa.array([self.file(index).name for index in range(len(self))], pa.string())
        return pa.table({**self._columns(), PATH: paths})


class Files(FileSamples):
    """Files as dicts with their ``name`` and their verified ``content``."""

    def __init__(
        self,
        fileset: FileSet,
        files: Sequence[File],
        transform: Transform | None,
        classes: dict[str, str] | None = None,
    ) -> None:
        self._labels = ClassLabels(classes or {})
        self._prefetcher, self._files, self._transform = Prefetcher(fileset), files, transform

    def __len__(self) -> int:
        return len(self._files)

    def file(self, index: int) -> File:
        """Return the file of a sample."""
        return self._files[index]

    def _columns(self) -> dict[str, Any]:
        return self._labels.columns([file.name for file in self._files])

    def _expect(self, indices: Iterable[int]) -> None:
        self._prefetcher.expect(map(self._files.__getitem__, indices))

    def _sample(self, index: int) -> Any:
        with self._prefetcher.open(self._files[index]) as reader:
            sample = {"name": reader.name, "content": reader.read()} | self._labels.of(reader.name)
        return sample if self._transform is None else self._transform(sample)


class JoinedFiles(FileSamples):
    """The files that a package selects, at ``positions`` in ``files``, with the Arrow columns that it adds."""

    def __init__(self, files: FileSamples, positions: Any, added: Any, transform: Transform | None) -> None:
        self._files, self._positions, self._added, self._transform = files, positions, added, transform

    def __len__(self) -> int:
        return len(self._positions)

    def file(self, index: int) -> File:
        """Return the file of a sample."""
        return self._files.file(int(self._positions[index]))

    def _columns(self) -> dict[str, Any]:
        own = {name: column.take(self._positions) for name, column in self._files._columns().items()}
        return own | dict(zip(self._added.schema.names, self._added.columns, strict=True))

    def _expect(self, indices: Iterable[int]) -> None:
        self._files._expect(int(self._positions[index]) for index in indices)

    def _sample(self, index: int) -> Any:
        sample = self._files._sample(int(self._positions[index]))
        if self._added.num_columns:
            sample |= self._added.slice(index, 1).to_pylist()[0]
        return sample if self._transform is None else self._transform(sample)


class Shard(Samples):
    """One rank's samples, in the order of one epoch. Created by `Samples.shard`."""

    def __init__(
        self, samples: Samples | Sequence[Any], seed: int | None, rank: int, world_size: int, remainder: str
    ) -> None:
        if not 0 <= rank < world_size:
            raise ValueError(f"rank {rank} is not between 0 and world_size - 1 = {world_size - 1}")
        if seed is not None and not 0 <= operator.index(seed) < 1 << 64:
            raise ValueError(f"the seed {seed} is not between 0 and 2**64 - 1")
        count = len(samples)
        totals = {"keep": count, "drop": count - count % world_size, "pad": count + -count % world_size}
        if remainder not in totals:
            raise ValueError(f"remainder must be keep, drop or pad, not {remainder!r}")
        self._samples, self._seed = samples, None if seed is None else operator.index(seed)
        self._positions = range(rank, totals[remainder], world_size)
        # In shared memory, so that `set_epoch` reaches a DataLoader's persistent workers.
        self._epoch: Any = multiprocessing.RawValue(ctypes.c_uint32, 0)
        self._order: tuple[int, Any] | None = None

    def set_epoch(self, epoch: int) -> None:
        """Select the order of an epoch. Call it on every rank before the epoch's loop begins."""
        if not 0 <= epoch < 1 << 32:
            raise ValueError(f"the epoch {epoch} is not between 0 and 2**32 - 1")
        self._epoch.value = epoch

    def __getstate__(self) -> dict[str, Any]:
        # Shared memory can be pickled only for a child that is being spawned.
        return vars(self) | {"_order": None, "_epoch": self._epoch if get_spawning_popen() else self._epoch.value}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        if isinstance(self._epoch, int):
            self._epoch = multiprocessing.RawValue(ctypes.c_uint32, self._epoch)

    def __len__(self) -> int:
        if self._positions.step > 1 and (sampler := _dividing_caller(self._positions.start, self._positions.step)):
            raise ValueError(
                f"this shard is already one rank's share, and a distributed sampler ({sampler}) would divide it again, "
                "and skip samples. Lightning, Trainer and Accelerate add such a sampler: leave out shard()"
            )
        return len(self._positions)

    def _expect(self, indices: Iterable[int]) -> None:
        if isinstance(self._samples, Samples):
            self._samples._expect(map(self._locate, indices))

    def _sample(self, index: int) -> Any:
        samples, position = self._samples, self._locate(index)
        return samples._sample(position) if isinstance(samples, Samples) else samples[position]

    def _locate(self, index: int) -> int:
        """Return a sample's index among all samples."""
        count = len(self._samples)
        position = self._positions[index] % count
        if self._seed is None:
            return position
        epoch = self._epoch.value
        if self._order is None or self._order[0] != epoch:
            import numpy as np

            # RandomState's stream is frozen, so ranks with different NumPy releases agree.
            self._order = epoch, np.random.RandomState([*divmod(self._seed, 1 << 32), epoch]).permutation(count)
        return int(self._order[1][position])

    def __iter__(self) -> Iterator[Any]:
        """Iterate; inside a DataLoader worker over that worker's part, as an ``IterableDataset`` must."""
        first, step = _worker()
        return self._stream(range(first, len(self), step))


def _dividing_caller(shard: int, shards: int) -> str:
    """Return the class of a caller that divides a shard among ranks that do not all have this shard, if there is one.

    PyTorch does not tell a data set about its sampler, but every sampler asks for the length.
    """
    for frame, _ in islice(traceback.walk_stack(inspect.currentframe()), CALLERS_MAX):
        name = frame.f_code.co_qualname
        if "Sampler" in name or name.startswith(("IterableDatasetShard.", "DataLoaderDispatcher.")):
            caller = frame.f_locals.get("self")
            for owner in (caller, getattr(caller, "state", None)):
                ranks = getattr(owner, "num_replicas", None) or getattr(owner, "num_processes", None)
                if isinstance(ranks, int) and ranks > 1:
                    is_right = _is_share_of_node(shard, shards, getattr(owner, "rank", None), ranks)
                    return "" if is_right else type(caller).__name__
    return ""


def _is_share_of_node(node: int, nodes: int, local_rank: object, local_ranks: int) -> bool:
    """Return True if a shard for each node and a sampler within the node together give this process's rank."""
    try:
        return isinstance(local_rank, int) and _distributed() == (node * local_ranks + local_rank, nodes * local_ranks)
    except ValueError:  # the rank is unknown
        return False


def _worker() -> tuple[int, int]:
    """Return this process's number among a DataLoader's workers, and their count."""
    torch_data = sys.modules.get("torch.utils.data")
    worker = torch_data.get_worker_info() if torch_data is not None else None
    return (0, 1) if worker is None else (worker.id, worker.num_workers)


def _distributed() -> tuple[int, int]:
    group = sys.modules.get("torch.distributed")
    if group is not None and group.is_available() and group.is_initialized():
        return group.get_rank(), group.get_world_size()
    if "WORLD_SIZE" not in os.environ:
        return 0, 1
    if "RANK" not in os.environ and os.environ["WORLD_SIZE"] != "1":
        raise ValueError("WORLD_SIZE is set and RANK is not: give rank and world_size")
    return int(os.environ.get("RANK", "0")), int(os.environ["WORLD_SIZE"])
