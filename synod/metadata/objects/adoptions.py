"""The stores whose files a store has adopted, such as the one that it was restored from.

An adoption is a key among the store's protected ones, ``adopted/STORE/ADOPTED``, so no plain writer can make one. It
lies under the id of the store that has made it. A copy of that store has another id, and so inherits none: its original
may still run, and need those files.
"""

from __future__ import annotations

from collections.abc import Collection

from replica.client.errors import StorageFull
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_access import StoreAccess
from synod.metadata.storage.identity import StoreIdentity


class Adoptions:
    """The adoptions of one store, as they are when an operation first needs them."""

    def __init__(self, db: Database, identity: StoreIdentity) -> None:
        self._db, self._identity = db, identity
        self._key = db.pins.keys.adoption
        self._access = StoreAccess(db.keys.prefix.decode())
        self._stores: set[str] | None = None

    async def read(self) -> set[str]:
        """Return the ids of the adopted stores."""
        if self._stores is None:
            stores = set[str]()
            if store := await self._identity.read():
                prefix = self._key(store, "")
                items = await self._db.read_prefix(prefix, await self._db.revision(), keys_only=True)
                stores = {item.key.removeprefix(prefix).decode(errors="replace") for item in items}
            # One team's maintainer must not make an administrator's `gc` remove the files of another.
            self._stores = set(filter(self._access.owns_store, stores))
        return self._stores

    async def change(self, adopt: Collection[str], withdraw: Collection[str], *, dry_run: bool) -> dict[str, str]:
        """Record and withdraw adoptions. Return those that could not be recorded, each with the reason.

        A dry run changes only what `read` returns. Raises `Protected` if the client may not withdraw one, and
        `InvalidValue` if an id to withdraw may be mistyped: the collection would remove the files that were to stay.
        """
        stores, pins, unrecorded = await self.read(), self._db.pins, {}
        if withdraw:
            await pins.require_maintainer("withdraw an adoption")
        if (unknown := set(withdraw) - stores) and (others := sorted(stores - {*withdraw, *adopt})):
            raise InvalidValue(
                f"{min(unknown)} is not adopted, but {' and '.join(others)} {'is' if len(others) == 1 else 'are'}: "
                "correct the id, or leave it out if it is withdrawn already"
            )
        for store in stores & set(withdraw):
            if not dry_run:
                await self._db.store.delete(self._key(self._identity.id, store))
            stores.remove(store)
        for store in sorted(set(adopt) - stores - {self._identity.id}):
            if not self._access.owns_store(store):
                unrecorded[store] = "that store had another key prefix"
            elif not await pins.is_maintainer():
                unrecorded[store] = "only a maintainer may record it"
            elif dry_run:
                unrecorded[store] = "this is a dry run"
            else:
                try:
                    await self._db.store.put(self._key(await self._identity.ensure(), store), b"")
                    stores.add(store)
                except StorageFull:  # which is when `gc` is needed most
                    unrecorded[store] = "the store is full"
        return unrecorded
