"""The identity of a metadata store, whose id names its directory in an artifact root, and of its objects.

The id is derived from a random seed in the store, its key prefix, the cluster's identity and, for a store on this
machine, its directory. A restored cluster or a copied local store therefore has another id, without being rewritten.
"""

from __future__ import annotations

import os
import secrets

from replica.client import Compare, Get, Put
from replica.client.port import scheme_of
from replica.kv.operations import Got, Transacted, Transaction
from replica.system.platforms import home
from synod.metadata.model import AnyObject
from synod.metadata.model.identifiers import MODEL_PREFIX
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_paths import STORE_ID, hash_path, prefix_tag


class StoreIdentity:
    """Derives and caches the id of a store."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self.id = ""
        """Empty until it has been read."""
        self.original = ""
        """The id that the store had first. It differs from `id` in a copy."""

    @property
    def copy_id(self) -> str:
        """What tells this store from its restored copies, once it is connected. No writer can change it."""
        return self._derive("")

    @property
    def has_original(self) -> bool:
        """True if `original` is known, and may name a directory. A writer can record any, such as another team's."""
        tag = prefix_tag(self._db.keys.prefix.decode())
        return STORE_ID.fullmatch(self.original) is not None and self.original.startswith(tag)

    async def read(self) -> str:
        """Return the id, or an empty string if the store has not needed one yet. Takes no consensus round."""
        if not self.id:
            await self._db.open_nearby()
            (item,) = await self._db.fetch_nearby([self._db.keys.store_seed])
            if item is not None:
                self.learn(item.value)
        return self.id

    async def peek(self) -> str:
        """Like `read`, without opening the store, which would initialize a missing one."""
        if item := await self._db.store.get(self._db.keys.store_seed):
            self.learn(item.value)
        return self.id

    async def ensure(self) -> str:
        """Return the id. The first call on a store takes a round to choose it."""
        if not await self.read():
            key, seed = self._db.keys.store_seed, secrets.token_hex(16)
            put = Put(key, f"{seed} {self._derive(seed)}".encode())
            response = await self._db.execute(Transaction((Compare(key, "exists", "=", 0),), (put,), (Get(key),)))
            assert isinstance(response, Transacted)
            got = response.results[0]
            self.learn(got.item.value if isinstance(got, Got) and got.item else put.value)
        return self.id

    def learn(self, value: bytes) -> None:
        """Derive the id from the value of the seed's key."""
        seed, _, self.original = value.decode(errors="replace").partition(" ")
        self.id = self._derive(seed)

    @property
    def directory(self) -> str:
        """Where a store on this machine is; else empty. These share one cluster identity, and users copy them."""
        url = self._db.store.url
        if scheme_of(url) not in {"local", "file"}:
            return ""
        path = url.partition(":")[2].partition("?")[0].removeprefix("//")
        return os.path.realpath(os.path.expanduser(path or home() / "store"))

    def _derive(self, seed: str) -> str:
        digits = hash_path(f"{seed}\0{self._db.store.cluster}\0{self.directory}")[:16].decode()
        return prefix_tag(self._db.keys.prefix.decode()) + digits


def is_same_object(
    found: AnyObject, *, create_time_ms: int, type: str | None = None, external_id: str | None = None
) -> bool:
    """Return True if the object that an id or an external id leads to is the one with these immutable fields.

    Neither id is proof: copies of a store allocate the same serial numbers, and jobs reuse their keys. An import drops
    an external id that is taken, so only two different ones tell objects apart.
    """
    ids = {each.removeprefix(MODEL_PREFIX) for each in (found.external_id, external_id) if each is not None}
    return found.create_time_ms == create_time_ms and type in {None, found.type} and len(ids) < 2
