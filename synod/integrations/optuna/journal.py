"""Optuna's journal storage, as a totally ordered log in the key-value store.

Every worker replays the journal, so all must see the same records under the same numbers. An append is one
compare-and-swap transaction on a counter, which writes the batch at the next numbers. Of two concurrent appends one
wins; the loser receives the new counter in the same response and retries, so some worker always makes progress.

Appends are idempotent. Each batch carries a random nonce, and an append whose response was lost is resent unchanged, so
at most one attempt succeeds. If the comparison fails, the nonce at the batch's position shows whether it is ours.

::

    PREFIX n                 "COUNT": how many records there are
    PREFIX l/LAST            a batch, under the number of its last record: MessagePack [nonce, [json, json, …]]
    PREFIX s                 the snapshot's generation and number of parts
    PREFIX g/GENERATION/PART a part of a snapshot
"""

from __future__ import annotations

import json
import logging
import random
import secrets
import time
import zlib
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

import msgspec
from optuna.storages import JournalStorage
from optuna.storages.journal import BaseJournalBackend
from optuna.storages.journal._base import BaseJournalSnapshot  # it is exported nowhere else
from tenacity import Retrying, retry_if_exception_type, wait_fixed

from replica.client import Compare, Delete, Get, Put, Store
from replica.client.errors import Indefinite, Overloaded, TooLarge, Unavailable
from replica.client.options import OptionFields, Options, make_options
from replica.client.sync.late_lock import LateBoundLock
from replica.kv.features import BASE_VALUE_BYTES_MAX
from replica.kv.operations import Got, Transacted, Transaction

logger = logging.getLogger(__name__)

R = TypeVar("R")

RETRY_TIMEOUT_S: Final = 60.0
"""How long an append or a read retries while the cluster has no quorum."""

PAUSE_S: Final = 0.05
CONTENTION_PAUSE_S: Final = 0.002

PART_BYTES: Final = BASE_VALUE_BYTES_MAX // 2
SNAPSHOT_PARTS_MAX: Final = 128
"""A compressed snapshot with more parts is not stored; workers then replay the journal."""


class Batch(msgspec.Struct, array_like=True):
    """Records that were appended together, and the append's nonce."""

    nonce: int
    records: list[str]


_batches = msgspec.msgpack.Decoder(Batch)


class SynodBackend(BaseJournalBackend, BaseJournalSnapshot):
    """A journal for `optuna.storages.JournalStorage`.

    ::

        storage = JournalStorage(SynodBackend("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"))
        study = optuna.create_study(storage=storage, study_name="s", load_if_exists=True)

    It is thread-safe, fork-safe, and picklable (as its URL, name and options). Snapshots are Optuna's pickles: as with
    its other journals, any client that may write to the store can make workers run code.

    Args:
        url: as for `replica.client.connect`.
        name: the journal; several may live in one cluster.
        patience_s: how long to retry while the cluster has no quorum.
        options: as for `replica.client.connect`.
    """

    def __init__(
        self,
        url: str,
        *,
        name: str = "optuna",
        patience_s: float = RETRY_TIMEOUT_S,
        options: OptionFields | None = None,
    ) -> None:
        self._url = url
        self._name = name
        self._retry_timeout_s = patience_s
        self._options: Options = make_options(options or {})
        self._prefix = f"{name}/".encode()
        self._connect()

    def _connect(self) -> None:
        self._store: Store = Store(self._url, self._options)
        self._lock = LateBoundLock()
        self._known = (0, 0)
        """The counter as it was last seen: its modification revision and value."""

    def __getstate__(self) -> dict[str, Any]:
        return {"url": self._url, "name": self._name, "patience_s": self._retry_timeout_s, "options": self._options}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self._url, self._name = state["url"], state["name"]
        self._retry_timeout_s, self._options = state["patience_s"], state["options"]
        self._prefix = f"{self._name}/".encode()
        self._connect()

    def close(self) -> None:
        """Close the connection. Otherwise it closes when the interpreter exits."""
        self._store.close()

    # ------------------------------------------------------------------------------------------------------ the journal

    def append_logs(self, logs: list[dict[str, Any]]) -> None:
        """Append records atomically and contiguously.

        Raises:
            replica.client.TooLarge: they exceed the size of one transaction.
            replica.client.Unavailable: no majority answered for ``patience_s``; they were not appended.
            replica.client.MaybeCommitted: likewise, and they may have been.
        """
        if not logs:
            return
        nonce = secrets.randbits(63)
        parts = _parts([json.dumps(log) for log in logs], nonce)
        deadline = time.monotonic() + self._retry_timeout_s
        with self._lock.current():
            while not self._append(parts, nonce, deadline):
                time.sleep(CONTENTION_PAUSE_S * random.random())

    def _append(self, parts: list[Batch], nonce: int, deadline: float) -> bool:
        """Try to append after the last known counter. On failure, refresh the counter and return False."""
        revision, count = self._known
        counter = self._prefix + b"n"
        puts: list[Put] = []
        last = count
        for part in parts:
            last += len(part.records)
            puts.append(Put(self._key(last - 1), msgspec.msgpack.encode(part)))
        operation = Transaction(
            (Compare(counter, "mod", "=", revision),),
            (*puts, Put(counter, b"%d" % last)),
            (Get(counter), Get(puts[-1].key)),
        )
        response = self._with_retries(lambda: self._store.execute(operation), deadline)
        assert isinstance(response, Transacted)
        if response.succeeded:
            self._known = (response.revision, last)
            return True
        now, stored = response.results
        assert isinstance(now, Got)
        assert isinstance(stored, Got)
        self._known = (0, 0) if now.item is None else (now.item.mod_revision, int(now.item.value))
        # If a response was lost, the batch at this position may be ours.
        return stored.item is not None and _batches.decode(stored.item.value).nonce == nonce

    def read_logs(self, log_number_from: int) -> Iterator[dict[str, Any]]:
        """Yield the records from a number on, in order, all as of one revision."""

        def read() -> list[dict[str, Any]]:
            found: list[dict[str, Any]] = []
            for item in self._store.range(first=self._key(log_number_from), last=self._prefix + b"l0"):
                records = _batches.decode(item.value).records
                first = int(item.key[-16:], 16) - len(records) + 1
                found += [json.loads(text) for text in records[max(0, log_number_from - first) :]]
            return found

        yield from self._with_retries(read)

    # -------------------------------------------------------------------------------------------------------- snapshots

    def save_snapshot(self, snapshot: bytes) -> None:
        """Replace the stored snapshot. One that is too large is skipped with a warning."""
        packed = zlib.compress(snapshot, 1)
        parts = [packed[at : at + PART_BYTES] for at in range(0, len(packed), PART_BYTES)]
        if len(parts) > SNAPSHOT_PARTS_MAX:
            logger.warning("a snapshot of %d bytes is too large to be kept: workers will replay", len(packed))
            return
        generation = b"%016x" % secrets.randbits(63)
        for number, part in enumerate(parts):
            key = self._part(generation, number)
            self._with_retries(lambda key=key, part=part: self._store.put(key, part))  # type: ignore[misc]
        manifest = self._prefix + b"s"
        before = self._with_retries(lambda: self._store.get(manifest))
        old = [] if before is None else self._parts_of(before.value)
        operation = Transaction(
            (Compare(manifest, "mod", "=", 0 if before is None else before.mod_revision),),
            (Put(manifest, generation + b" %d" % len(parts)), *(Delete(key) for key in old)),
            (Get(manifest),),
        )
        response = self._with_retries(lambda: self._store.execute(operation))
        assert isinstance(response, Transacted)
        (now,) = response.results if not response.succeeded else (None,)
        if isinstance(now, Got) and (now.item is None or now.item.value[:16] != generation):
            # Another worker saved one meanwhile, which serves equally well.
            for number in range(len(parts)):
                key = self._part(generation, number)
                self._with_retries(lambda key=key: self._store.delete(key))  # type: ignore[misc]

    def load_snapshot(self) -> bytes | None:
        """Return the latest snapshot, or None."""

        def load() -> bytes | None:
            manifest = self._store.read(Get(self._prefix + b"s"))
            assert isinstance(manifest, Got)
            if manifest.item is None:
                return None
            keys = self._parts_of(manifest.item.value)
            items = [self._store.get(key, revision=manifest.revision) for key in keys]
            return zlib.decompress(b"".join(item.value for item in items if item is not None))

        return self._with_retries(load)

    # ---------------------------------------------------------------------------------------------------------- helpers

    def _key(self, number: int) -> bytes:
        return self._prefix + b"l/%016x" % number

    def _part(self, generation: bytes, number: int) -> bytes:
        return self._prefix + b"g/%s/%04d" % (generation, number)

    def _parts_of(self, manifest: bytes) -> list[bytes]:
        generation, count = manifest.split(b" ")
        return [self._part(generation, number) for number in range(int(count))]

    def _with_retries(self, action: Callable[[], R], deadline: float | None = None) -> R:
        """Retry an idempotent action until it succeeds, or the deadline or else the timeout passes."""
        until = time.monotonic() + self._retry_timeout_s if deadline is None else deadline
        lost: list[Indefinite] = []

        def attempt() -> R:
            try:
                return action()
            except Indefinite as error:
                lost[:] = [error]
                raise

        retrying = Retrying(
            retry=retry_if_exception_type((Indefinite, Unavailable, Overloaded)),
            stop=lambda _: time.monotonic() >= until,
            wait=wait_fixed(PAUSE_S),
            reraise=True,
        )
        try:
            return retrying(attempt)
        except (Unavailable, Overloaded):
            if lost:  # an earlier attempt may have taken effect, even if the last one has not
                raise lost[0] from None
            raise


def storage(url: str | None = None, *, name: str = "optuna", patience_s: float = RETRY_TIMEOUT_S) -> JournalStorage:
    """Return a storage for ``optuna.create_study(storage=...)`` on the cluster at ``url``.

    Without ``url``, the endpoints and the credentials come from the environment, as for `synod.connect`. With one, no
    credentials are sent; `SynodBackend` takes them.
    """
    options: OptionFields = {}
    if url is None:
        from synod.metadata.api.fluent import environment_connection

        url, options = environment_connection()
    return JournalStorage(SynodBackend(url, name=name, patience_s=patience_s, options=options))


def _parts(records: list[str], nonce: int) -> list[Batch]:
    """Split records into batches that each fit a value. Raises `TooLarge`."""
    parts: list[Batch] = []
    size = PART_BYTES
    for record in records:
        length = 4 * len(record) if not record.isascii() else len(record)
        if length > BASE_VALUE_BYTES_MAX - 64:
            raise TooLarge(f"a record of the journal has at most {BASE_VALUE_BYTES_MAX - 64} bytes, not {length}")
        if size + length > PART_BYTES:
            parts.append(Batch(nonce, []))
            size = 0
        parts[-1].records.append(record)
        size += length + 8
    return parts
