"""Reads of protected aliases and stages.

Any writer can change the keys of an alias, a stage or a version. So what must not change is recorded again under a
prefix that only maintainers may write. The *policy* lists the protection rules. A *pin* records where one protected
*pointer*, an alias or a stage, points. A *pinned version* is a copy of its target's record. Readers prefer these keys.

Suppose that a maintainer sets ``net@production`` to version 3, and a writer then rewrites the alias's own key to
version 4, and version 3's address to other files. `PinReader.pin` still names version 3, and `PinReader.version`
returns it with its original address. Only what writers may change comes from its live record: its times and its scores.

A store without a policy pays no further round: a read fetches the policy in the request that chooses its revision, and
the first attempt of a transaction only requires that there is none.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, Protocol, TypeVar, cast

import msgspec
from msgspec.structs import replace

from replica.client import AsyncStore, KeyValue
from replica.client.auth import LEVEL_5
from replica.kv.operations import Identity, WhoAmI, prefix_end
from synod.metadata.model import (
    ACTIVE_STAGES,
    DETAILS_PROPERTY,
    MODEL_STAGE_TAG,
    PURGED,
    AnyObject,
    Artifact,
    Asset,
    ProtectionRule,
)
from synod.metadata.model.errors import NotFound, Protected, WrongLayout
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.keys import Keys
from synod.metadata.storage.pin_records import (
    CONTENT_TAGS,
    FORMAT,
    CopyRecord,
    PinKeys,
    PinnedVersion,
    PinRecord,
    PointerName,
    ProtectionPolicy,
    decode_copy,
    decode_pin,
    decode_pinned,
    decode_policy,
    fingerprint,
)
from synod.metadata.storage.transaction import TransactionBuilder

T = TypeVar("T", bound=AnyObject)

REVISIONS_MAX: Final = 256
"""The revisions whose policy is remembered."""


class KeyReader(Protocol):
    """What `PinReader` needs of `Database`."""

    store: AsyncStore
    keys: Keys

    async def snapshot(self, keys: Sequence[bytes], at: int | None = None) -> tuple[list[KeyValue | None], int]: ...

    async def get_key(self, key: bytes, revision: int = 0) -> KeyValue | None: ...

    async def fetch_all(self, keys: Sequence[bytes], revision: int) -> list[KeyValue | None]: ...

    async def read_prefix(self, prefix: bytes, revision: int) -> list[KeyValue]: ...

    def assume_absent(self, key: bytes, revision: int) -> bool: ...


class PinReader:
    """Reads the protected keys of one store."""

    def __init__(self, db: KeyReader, *, is_anonymous: bool) -> None:
        self._db, self.keys = db, PinKeys(db.keys.prefix.decode())
        self._is_readable = is_anonymous
        """True once the replicas are known to let this client read the policy."""
        self._has_policy = False
        """True once any revision has had a policy."""
        self._policies: dict[int, KeyValue | None] = {}
        """The policy's key by revision, oldest first."""

    # ---------------------------------------------------------------------------------------------- policy and rights

    async def snapshot(self, keys: Sequence[bytes], at: int | None = None) -> tuple[list[KeyValue | None], int]:
        """Like `Database.snapshot`, with the policy if the replicas allow that. They would deny its whole batch."""
        if not self._is_readable or at is not None:
            return await self._db.snapshot(keys or [self._db.keys.layout], at)
        (policy, *items), revision = await self._db.snapshot([self.keys.policy, *keys])
        self._remember(revision, policy)
        return items, revision

    def note_identity(self, identity: Identity) -> None:
        """Learn whether the policy may be read. Where it may not, the feature level is too low to protect anything."""
        self._is_readable |= identity.feature_level >= LEVEL_5 or identity.rights.readable.contains(self.keys.policy)

    def note_commit(self, txn: TransactionBuilder, revision: int) -> None:
        """Spare the reads that follow a commit the request for a policy that it has shown to be absent."""
        if txn.leaves_absent(self.keys.policy):
            self._remember(revision, None)

    def _remember(self, revision: int, item: KeyValue | None) -> None:
        self._has_policy |= item is not None
        if len(self._policies) >= REVISIONS_MAX:
            del self._policies[next(iter(self._policies))]
        self._policies[revision] = item

    async def policy(self, revision: int) -> ProtectionPolicy | None:
        """Return the policy, or None if the store has never had one. Raises `WrongLayout`."""
        return _to_policy(await self._read_policy(revision))

    async def policy_for_update(self, txn: TransactionBuilder) -> ProtectionPolicy | None:
        """Like `policy`, and require that neither it nor any pin changes before the commit."""
        if not txn.revision:
            await txn.prefetch([self._db.keys.layout])
        item = await self._read_policy(txn.revision)
        if self._is_readable:
            txn.require_unchanged(self.keys.policy, item.mod_revision if item else 0)
        return _to_policy(item)

    async def _read_policy(self, revision: int) -> KeyValue | None:
        """Return the policy's key at a revision. The revision 0 means the latest, so its result is not remembered."""
        if revision in self._policies:
            return self._policies[revision]
        item = None
        if await self.may_read(revision):
            # Until a policy has been seen, a transaction bets that there is none, and repeats itself if it loses.
            if not self._has_policy and self._db.assume_absent(self.keys.policy, revision):
                return None
            item = await self._db.get_key(self.keys.policy, revision)
        if revision:
            self._remember(revision, item)
        return item

    async def may_read(self, revision: int) -> bool:
        """Return True if the replicas let this client read the protected keys."""
        if not self._is_readable:
            await self._read_identity(revision)
        return self._is_readable

    async def _read_identity(self, revision: int) -> None:
        store = self._db.store
        identity = cast("Identity", await store.read(WhoAmI(), consistency="stale"))
        self.note_identity(identity)
        if not self._is_readable and identity.feature_level and identity.revision < revision:
            self.note_identity(await store.auth.whoami())  # the level may have risen since

    async def is_maintainer(self) -> bool:
        """Return True if the replicas let this client change the protected keys."""
        rights = (await self._db.store.auth.whoami()).rights
        return rights.writable.covers(self.keys.prefix, prefix_end(self.keys.prefix))

    async def require_maintainer(self, action: str) -> None:
        """Raise `Protected`, which explains more than the replicas' denial would."""
        if not await self.is_maintainer():
            raise Protected(f"only a maintainer may {action}")

    # ----------------------------------------------------------------------------------------------------------- pins

    async def pin(self, name: PointerName, revision: int) -> PinRecord | None:
        """Return the state of a pointer, or None if the writers' keys decide it."""
        policy = await self.policy(revision) if name.model else None
        if policy is None:
            return None
        if item := await self._db.get_key(self.keys.pin(name), revision):
            return decode_pin(item)
        # Under a complete rule, a pointer without a pin is unset, whatever the writers' keys say.
        return PinRecord(name=name) if any(rule.complete for rule in await self.rules_for(name, revision)) else None

    async def is_protected(self, name: PointerName, revision: int) -> bool:
        """Return True if only maintainers may move a pointer."""
        return bool(await self.rules_for(name, revision)) or await self.pin(name, revision) is not None

    async def rules_for(self, name: PointerName, revision: int) -> list[ProtectionRule]:
        """Return the rules that protect a pointer."""
        policy = await self.policy(revision)
        rules = [rule for rule in policy.rules if name.matches(rule)] if policy else []
        if any(rule.models_only for rule in rules) and await self.is_other_asset(name, revision):
            return [rule for rule in rules if not rule.models_only]
        return rules

    async def is_other_asset(self, name: PointerName, revision: int) -> bool:
        """Return True if a pointer belongs to an asset that is no model. A free name may still become a model's."""
        keys = self._db.keys
        owner = await self._db.get_key(keys.asset_name(name.model), revision)
        item = None if owner is None else await self._db.get_key(keys.asset(int(owner.value)), revision)
        return item is not None and msgspec.msgpack.decode(item.value, type=Asset).kind != "model"

    async def pins(self, revision: int, model: str | None = None) -> list[PinRecord]:
        """Return the stored pins of one model, or of all."""
        if await self.policy(revision) is None:
            return []
        prefix = self.keys.pins if model is None else self.keys.pins_of(model)
        return [decode_pin(item) for item in await self._db.read_prefix(prefix, revision)]

    async def stage_members(self, model: str, revision: int) -> dict[str, dict[int, int]]:
        """Return the numbers of the versions in each protected stage of a model, by id."""
        pins = [await self.pin(PointerName.parse(model, stage), revision) for stage in ACTIVE_STAGES]
        return {pin.name.word: {each.id: int(each.version) for each in pin.members} for pin in pins if pin is not None}

    # ------------------------------------------------------------------------------------------------------- versions

    async def records(self, ids: Iterable[int], revision: int) -> dict[int, PinnedVersion]:
        """Return the records of those versions that have one."""
        wanted = list(ids)
        if not wanted or await self.policy(revision) is None:
            return {}
        items = await self._db.fetch_all([self.keys.version(identity) for identity in wanted], revision)
        return {identity: decode_pinned(item.value) for identity, item in zip(wanted, items, strict=True) if item}

    async def all_records(self, revision: int) -> list[PinnedVersion]:
        """Return the records of all versions."""
        if await self.policy(revision) is None:
            return []
        return [decode_pinned(item.value) for item in await self._db.read_prefix(self.keys.versions, revision)]

    async def version_ids(self, revision: int) -> set[int]:
        """Return the versions that have a record, in a store that has a policy."""
        return {int(item.value) for item in await self._db.read_prefix(self.keys.numbers, revision)}

    async def copy(self, name: str, revision: int) -> CopyRecord | None:
        """Return the state of a directory of pinned files."""
        item = await self._db.get_key(self.keys.copy(name), revision)
        return None if item is None else decode_copy(item.value)

    async def version(self, identity: int, revision: int) -> Artifact | None:
        """Return a version as it was pinned, or None if it is not. Once released, a writer may have purged it."""
        record = (await self.records([identity], revision)).get(identity)
        if record is None:
            return None
        pinned, item = record.artifact, await self._db.get_key(self._db.keys.object(identity), revision)
        with suppress(msgspec.MsgspecError, ValueError):  # a writer may have put anything under the live key
            live = None if item is None else decode_object(item)
            if isinstance(live, Artifact):
                pinned = _with_live_fields(record, live)
        return replace(pinned, uri="", custom={}, properties={}) if pinned.state == PURGED else pinned

    async def target(self, pin: PinRecord, revision: int) -> Artifact:
        """Return the version that a pin names. Raises `NotFound`."""
        found = None if pin.target is None else await self.version(pin.target, revision)
        if found is None:
            raise NotFound(f"{pin.name.label!r} is protected, and no maintainer has set it at revision {revision}")
        return found

    async def numbered(self, model: str, number: str, revision: int) -> Artifact | None:
        """Like `version`, by its model and number."""
        if await self.policy(revision) is None:
            return None
        item = await self._db.get_key(self.keys.number(model, number), revision)
        return None if item is None else await self.version(int(item.value), revision)

    # ----------------------------------------------------------------------------------- corrections of writers' keys

    async def with_copies(self, versions: Sequence[Artifact], revision: int) -> list[Artifact]:
        """Replace those of the versions that are pinned."""
        records = await self.records((each.id for each in versions), revision)
        pinned = {identity: await self.version(identity, revision) for identity in records}
        return [pinned.get(each.id) or each for each in versions]

    async def for_export(self, objects: Sequence[T], revision: int) -> list[T]:
        """Replace the targets of pins whose own records no longer prove the pinned bytes."""
        records = await self.records((each.id for each in objects), revision)

        return [cast("T", _choose_for_export(each, records.get(each.id))) for each in objects]

    async def correct_aliases(self, found: Mapping[str, int], targets: Sequence[int], revision: int) -> dict[str, int]:
        """Return the aliases of some artifacts, given those that their back references name."""
        aliases = {
            alias: target for alias, target in found.items() if not await self.pin(PointerName.parse(alias), revision)
        }
        for identity, record in (await self.records(targets, revision)).items():
            aliases |= {name.label: identity for name in record.holders if not name.is_stage}
        return aliases

    async def correct_tags(self, objects: Sequence[AnyObject], tags: dict[int, dict[str, str]], revision: int) -> None:
        """Correct the stages and the prompts in the tags of versions."""
        versions = [each for each in objects if isinstance(each, Artifact) and "@" in (each.name or "")]
        if not versions or await self.policy(revision) is None:
            return
        models = {each.id: PointerName.parse(each.name or "").model for each in versions}
        stages = {model: await self.stage_members(model, revision) for model in set(models.values())}
        for version in versions:
            own = tags[version.id]
            for stage, members in stages[models[version.id]].items():
                if version.id in members and version.version == str(members[version.id]):
                    own[MODEL_STAGE_TAG] = stage
                elif own.get(MODEL_STAGE_TAG) == stage:
                    del own[MODEL_STAGE_TAG]
        for identity, record in (await self.records((each.id for each in versions), revision)).items():
            others = {name: text for name, text in tags[identity].items() if name not in CONTENT_TAGS}
            tags[identity] = others | record.tags


def _to_policy(item: KeyValue | None) -> ProtectionPolicy | None:
    policy = None if item is None else decode_policy(item.value)
    if policy is not None and policy.format > FORMAT:
        raise WrongLayout(f"the protected aliases have format {policy.format}, and this package reads {FORMAT}")
    return policy


def _with_live_fields(record: PinnedVersion, live: Artifact) -> Artifact:
    """Return a pinned version with what writers may change. That includes its state once no pointer holds it."""
    return replace(
        with_scores_of(record.artifact, live),
        state=record.artifact.state if record.holders else live.state,
        created=live.created,
        revision=live.revision,
        update_time_ms=live.update_time_ms,
    )


def _choose_for_export(live: AnyObject, record: PinnedVersion | None) -> AnyObject:
    """Return the live record, unless a pointer holds the version and that record no longer proves its pinned bytes."""
    if record is None or not record.holders:
        return live
    if isinstance(live, Artifact):
        is_verifiable = bool(live.digest) or not live.uri
        if is_verifiable and fingerprint(live) == record.original:
            return live
    custom = {name: value for name, value in record.artifact.custom.items() if name != DETAILS_PROPERTY}
    return replace(with_scores_of(record.artifact, live), custom=custom, properties=custom)


def with_scores_of(pinned: Artifact, live: AnyObject) -> Artifact:
    """Return a pinned version with its current step and metrics, if it has any.

    A pin fixes bytes, and any writer may score a version. The deletion of a run stores its versions' scores in their
    own records, since it may not write pins.
    """
    if not isinstance(live, Artifact) or (live.step is None and not live.metrics):
        return pinned
    return replace(
        pinned,
        step=live.step,
        metrics=live.metrics,
        metric_origins=live.metric_origins,
        metric_datasets=live.metric_datasets,
    )
