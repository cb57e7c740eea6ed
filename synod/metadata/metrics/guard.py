"""The conditions of every write of points: their object exists, and the layout and its fencing token are unchanged."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple, TypeAlias

from replica.client import Compare, Get, KeyValue
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, Condition, Got, Simple, Transacted, Transaction
from synod.metadata.model.errors import NotFound, resumed_elsewhere
from synod.metadata.storage.database import Database

OPERATIONS_MAX: Final = TRANSACTION_OPERATIONS_MAX - 6
"""Operations in one transaction, besides the guard's conditions and reads."""


class FencingKey(NamedTuple):
    """A fencing token that is the revision of another key than the run's fence."""

    key: bytes
    revision: int


Fence: TypeAlias = int | FencingKey


class OwnerGuard:
    """Guards writes for the layout that the client knows now. Without ``fence``, the token is not compared."""

    def __init__(self, db: Database, owner: int, fence: Fence | None) -> None:
        token, self._fence = fence if isinstance(fence, FencingKey) else (db.keys.fence(owner), fence)
        self._db = db
        self.owner = owner
        self.keys = layout, stored, _ = db.keys.layout, db.keys.object(owner), token
        self.conditions = [Compare(stored, "exists", "=", 1), Compare(layout, "mod", "=", db.layout_revision)]
        if self._fence is not None:
            self.conditions.append(Compare(token, "mod", "=", self._fence))

    async def execute(
        self, writes: Sequence[Simple], conditions: Sequence[Condition] = (), *reads: bytes, resend: bool = True
    ) -> tuple[Transacted, list[KeyValue | None]]:
        """Send a transaction. If a condition fails, the list has the items at `keys`, and then those at ``reads``."""
        txn = Transaction((*conditions, *self.conditions), tuple(writes), tuple(map(Get, (*self.keys, *reads))))
        response = await (self._db.execute(txn) if resend else self._db.execute_once(txn))
        assert isinstance(response, Transacted)
        self._db.observe(response.revision)
        return response, [got.item for got in response.results if isinstance(got, Got)]

    async def write_all(self, writes: Sequence[Simple]) -> bool:
        """Commit any number of idempotent writes in order. Returns False if the layout has changed. See `check`."""
        for at in range(0, len(writes), OPERATIONS_MAX):
            response, items = await self.execute(writes[at : at + OPERATIONS_MAX])
            if not response.succeeded:
                self.check(items)
                return False
        return True

    def check(self, items: Sequence[KeyValue | None]) -> None:
        """Learn the layout from the items at `keys`. Raises `NotFound`, `RunLost` or `WrongLayout`."""
        layout, stored, token, *_ = items
        if stored is None:
            raise NotFound(f"there is no object {self.owner} to log metrics to")
        if self._fence not in {None, 0 if token is None else token.mod_revision}:
            raise resumed_elsewhere(self.owner)
        self._db.check_layout(layout)


async def write_fenced(db: Database, owner: int, writes: Sequence[Simple], fence: Fence) -> None:
    """Commit idempotent writes. Raises `NotFound` and `RunLost`."""
    while not await OwnerGuard(db, owner, fence).write_all(writes):
        pass
