"""Reading the history of aliases and stages, and rolling them back.

Clients of 0.4.0 and earlier move both without a record. A reader therefore walks back from the current target, and
reports a *gap* wherever a record does not lead to the state after it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from types import EllipsisType
from typing import Final, NamedTuple

from msgspec.structs import replace

from replica.kv.operations import prefix_end
from replica.text.asset_names import split_name
from synod.metadata.assets.aliases import AliasStore
from synod.metadata.assets.models import ARCHIVED_PER_TRANSACTION, ModelStore
from synod.metadata.assets.promotion_log import PromotionLog, decode_promotion
from synod.metadata.assets.stages import ACTIVE_STAGES, NO_STAGE
from synod.metadata.assets.versions import AssetStore
from synod.metadata.model import ARCHIVED, NAME_BYTES_MAX, PURGED, Artifact, Asset, Promotion, Ref, now_ms
from synod.metadata.model.arguments import as_int, one_of
from synod.metadata.model.errors import NotFound, WrongState
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import validate_text
from synod.metadata.storage.pin_records import PinRecord, PointerName
from synod.metadata.storage.transaction import TransactionBuilder

PROMOTIONS_MAX: Final = 1000
"""The default number of moves in a history."""

RECORDS_PER_READ: Final = 64

_RECORDED: Final = ("before", "after", "time_ms", "actor", "user", "token", "action", "changes")


class Pointer(NamedTuple):
    """An alias or a stage at one revision."""

    name: str
    stage: str | None
    revision: int
    asset: int
    """The asset that it belongs to, or 0."""
    target: int | None
    written: int = 0
    """The revision that last wrote an alias that is set."""
    model: Asset | None = None
    """The model of a stage."""
    pin: PinRecord | None = None
    """Set if it is protected."""

    @property
    def label(self) -> str:
        """The alias, or ``MODEL/STAGE``."""
        return self.name if self.stage is None else f"{self.name}/{self.stage}"


class PromotionStore:
    """Reads and undoes the moves of aliases and stages."""

    def __init__(
        self, db: Database, log: PromotionLog, assets: AssetStore, aliases: AliasStore, models: ModelStore
    ) -> None:
        self._db, self._keys = db, db.keys
        self._log = log
        self._assets, self._aliases, self._models = assets, aliases, models

    async def promotions(
        self, name: str, *, stage: str | None = None, limit: int = PROMOTIONS_MAX, at: int | None = None
    ) -> list[Promotion]:
        """Return the moves of an alias, newest first: ``promotions("classifier@production")``.

        Args:
            name: an alias; or a model or other asset, for the moves of all its aliases and stages.
            stage: only the moves of this stage of the model ``name``, ``"Staging"`` or ``"Production"``.

        Raises:
            NotFound: no asset has that name, and no alias has had it.
        """
        validate_pointer(name, stage)
        limit, revision = as_int(limit, "limit", least=1), await self._db.at(at)
        own, asset = await asyncio.gather(
            self.pointer(name, stage, revision), self._db.get_key(self._keys.asset_name(name), revision)
        )
        pointers = [own]
        if stage is None and asset is not None:
            pointers += await self._pointers_of(int(asset.value), name, revision)
        histories = await asyncio.gather(*(self.moves_after(pointer, 0, limit) for pointer in pointers))
        moves = sorted((move for history in histories for move in history), key=lambda move: -move.revision)
        if not moves and asset is None:
            raise NotFound(f"no asset is called {name!r} at revision {revision}, and no alias has been")
        return await self.with_names(moves[:limit], revision)

    async def rollback(
        self, name: str, *, stage: str | None = None, if_current: Ref | str | EllipsisType | None = ...
    ) -> Promotion:
        """Atomically undo the last move of an alias, or of a ``stage`` of the model ``name``. Returns the new move.

        A further rollback undoes the move before that one. For a stage, the earlier version returns to it. The
        one that replaced it, and any other that is newer, return to the stages that they came from.

        Args:
            if_current: the target that the caller means to replace; by default the one when the call begins.

        Raises:
            AliasMoved: it does not point at ``if_current``, because another client has moved it.
            NotFound: it has never been set.
            WrongState: it had no earlier target, that is archived, purged or deleted, or an earlier release made the
                last move.
        """
        validate_pointer(name, stage)
        # Without this, the retry after a conflict would undo the other client's move.
        expected = (
            (await self.pointer(name, stage, await self._db.revision())).target if if_current is ... else if_current
        )

        async def build(txn: TransactionBuilder) -> Promotion:
            pointer = await self.pointer(name, stage, txn.revision)
            if pointer.pin is not None:
                await self._db.pins.require_maintainer(f"roll back {pointer.label}, which is protected")
            owner = name if stage else split_name(name).asset
            await self._aliases.require_target(txn, pointer.label, owner, pointer.target, expected)
            target, origins = await self._earlier_target(txn, pointer)
            if pointer.model is None or stage is None:
                await self._aliases.write_alias(txn, name, target.id, is_rollback=True)
            else:
                stages = await self._models.stages(pointer.model, txn.revision)
                # A current version that is older stays, unless the move that is undone brought it here.
                moves = {
                    identity: origins.get(entry.number, NO_STAGE)
                    for identity, entry in stages.items()
                    if entry.stage == stage
                    and (entry.number > int(target.version) or (identity == pointer.target and entry.number in origins))
                }
                if len(moves) > ARCHIVED_PER_TRANSACTION:
                    raise _no_rollback(f"{len(moves)} versions would leave {stage}, over {ARCHIVED_PER_TRANSACTION}")
                await self._models.write_stages(txn, moves | {target.id: stage}, now_ms(), rolled_back=stage)
                await self._models.touch(txn, pointer.model, now_ms())
            return (
                await self.with_names(
                    [Promotion(name=name, stage=stage, before=pointer.target, after=target.id)], txn.revision
                )
            )[0]

        if stage is not None:
            await self._models.define_types()
        move, revision = await self._db.commit("rollback", build, prefetch=[self._keys.alias(name)])
        return replace(
            move,
            revision=revision,
            time_ms=now_ms(),
            actor=self._db.actor,
            user=self._db.user or "",
            token=self._db.token,
            action="rollback",
        )

    async def _earlier_target(self, txn: TransactionBuilder, pointer: Pointer) -> tuple[Artifact, dict[int, str]]:
        """Return the target of a rollback, read for update, and the stages that later versions came from, by number."""
        undone, origins = 0, dict[int, str]()
        async with aclosing(self._walk(pointer)) as moves:
            async for move, is_rollback in moves:
                if move.gap:
                    raise _no_rollback(f"an earlier release has moved {pointer.label!r}, and did not record from where")
                if not is_rollback:
                    origins |= {each.version: each.before for each in move.changes if each.after == move.stage}
                if move.before == move.after:
                    continue
                if is_rollback or undone:
                    undone += 1 if is_rollback else -1
                    continue
                if move.before is None:
                    raise _no_rollback(f"{pointer.label!r} had no target before")
                try:
                    target = await self._assets.read_artifact(txn, move.before)
                except NotFound:
                    raise _no_rollback(f"the earlier target of {pointer.label!r}, {move.before}, is deleted") from None
                if target.state == PURGED:
                    raise _no_rollback(f"the earlier target of {pointer.label!r}, {target.name}, is purged")
                # A promotion to a stage may archive its predecessor, and the rollback undoes that too.
                was_replaced = any(str(each.version) == target.version for each in move.changes)
                if target.state == ARCHIVED and not was_replaced:
                    raise _no_rollback(f"the earlier target of {pointer.label!r}, {target.name}, is archived")
                return target, origins
        raise NotFound(f"{pointer.label!r} has never been set")

    async def pointer(self, name: str, stage: str | None, revision: int) -> Pointer:
        """Read an alias, or a stage of the model ``name``."""
        pointer = await self.unpinned_pointer(name, stage, revision)
        pin = await self._db.pins.pin(PointerName.parse(name, stage), revision)
        return pointer if pin is None else pointer._replace(target=pin.target, pin=pin)

    async def unpinned_pointer(self, name: str, stage: str | None, revision: int) -> Pointer:
        """Like `pointer`, as the keys that writers can change have it."""
        if stage is None:
            inputs = [self._keys.alias(name), self._keys.asset_name(split_name(name).asset)]
            alias, asset = await self._db.fetch_all(inputs, revision)
            target, written = (None, 0) if alias is None else (int(alias.value), alias.mod_revision)
            return Pointer(name, None, revision, 0 if asset is None else int(asset.value), target, written)
        if (model := await self._models.find(name, revision)) is None:
            return Pointer(name, stage, revision, 0, None)
        newest = await self._log.newest_in_stage(model.id, model.last_id, stage, revision)
        return Pointer(name, stage, revision, model.id, None if newest is None else newest.id, model=model)

    async def moves_after(
        self, pointer: Pointer, revision: int, limit: int | None, *, only_new_targets: bool = False
    ) -> list[Promotion]:
        """Return the moves after a revision, newest first, without the names of their targets."""
        found: list[Promotion] = []
        async with aclosing(self._walk(pointer)) as moves:
            async for move, _ in moves:
                if move.revision > revision and not (only_new_targets and move.before == move.after and not move.gap):
                    found.append(move)
                if move.revision <= revision or len(found) == limit:
                    break
        return found

    async def with_names(self, moves: Sequence[Promotion], revision: int) -> list[Promotion]:
        """Fill in the names of the targets. A deleted one is named by its id."""
        names = {identity: str(identity or "") for move in moves for identity in (move.before, move.after)}
        for found in await self._assets.artifacts(filter(None, names), revision):
            names[found.id] = found.name or "" if found.asset else found.label
        for identity, record in (await self._db.pins.records(filter(None, names), revision)).items():
            names[identity] = record.artifact.name or ""
        return [replace(move, before_name=names[move.before], after_name=names[move.after]) for move in moves]

    async def _walk(self, pointer: Pointer) -> AsyncGenerator[tuple[Promotion, bool], None]:
        """Yield the moves and gaps, newest first, and whether each is a rollback of this pointer."""
        name, stage = pointer.name, pointer.stage
        word = stage or (split_name(name).suffix if pointer.asset else name)
        history = self._keys.promotion_history(pointer.asset, word, is_stage=stage is not None)
        # The state that the next record must lead to.
        target, written, revision = pointer.target, pointer.written, pointer.revision

        def gap(before: int | None) -> Promotion:
            return Promotion(
                name=name, stage=stage, before=before, after=target, revision=written or revision, gap=True
            )

        async for page in self._db.scan(
            history, prefix_end(history), pointer.revision, reverse=True, page=RECORDS_PER_READ
        ):
            for item in page:
                record = decode_promotion(item.value)
                if record.after != target or written not in {0, item.mod_revision}:
                    yield gap(record.after), False
                fields = {field: getattr(record, field) for field in _RECORDED}
                yield Promotion(name=name, stage=stage, revision=item.mod_revision, **fields), record.is_rollback
                target, written, revision = record.before, record.replaced, item.mod_revision - 1
        if target is not None:
            yield gap(None), False

    async def _pointers_of(self, asset: int, name: str, revision: int) -> list[Pointer]:
        """Read the stages of an asset, and its aliases that are set or have a history."""
        words = set(await self._aliases.aliases_of(asset, name, revision))
        first = self._keys.promotions_of(asset)
        last = prefix_end(first)
        while page := await anext(self._db.scan(first, last, revision, page=RECORDS_PER_READ), None):
            records = [decode_promotion(item.value) for item in page]
            words.update(record.name for record in records if not record.is_stage)
            first = prefix_end(self._keys.promotion_history(asset, records[-1].name, is_stage=records[-1].is_stage))
        names = [*((f"{name}@{word}", None) for word in sorted(words)), *((name, stage) for stage in ACTIVE_STAGES)]
        return await asyncio.gather(*(self.pointer(*each, revision) for each in names))


def validate_pointer(name: str, stage: str | None) -> None:
    """Check the arguments that name an alias or a stage. Raises `InvalidValue`."""
    validate_text("the name of an alias or a model", name, NAME_BYTES_MAX)
    if stage is not None:
        one_of(stage, "a stage with a history", ACTIVE_STAGES)


def _no_rollback(reason: str) -> WrongState:
    error = WrongState(f"cannot roll back: {reason}")
    error.advice = "choose a version, and set the alias or the stage to it"
    return error
