"""Adds and lifts the rules that protect aliases and stages.

A new rule first stops writers, then pins each current target in a transaction of its own, and is then marked complete.
Until then a pointer without a pin resolves as before, so consumers see no outage.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from replica.client.auth import LEVEL_5
from replica.client.errors import Unsupported
from synod.metadata.assets.aliases import AliasStore, validate_alias, validate_word
from synod.metadata.assets.models import is_registered
from synod.metadata.assets.pin_guard import PinGuard
from synod.metadata.assets.versions import AssetStore
from synod.metadata.model import (
    ACTIVE_STAGES,
    MODEL_TYPE,
    NAME_BYTES_MAX,
    Pin,
    Protection,
    ProtectionRule,
    asset_name_of,
)
from synod.metadata.model.arguments import one_of
from synod.metadata.model.errors import InvalidValue, NotFound, PartlyProtected, Superseded, WrongState, logger
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import validate_text
from synod.metadata.storage.pin_records import PinRecord, PointerName, ProtectionPolicy, encode_policy
from synod.metadata.storage.transaction import AttemptOutdated, TransactionBuilder


class PlannedCopy(NamedTuple):
    """A version that a new rule copies, with the alias or the stage that points at it."""

    pointer: str
    version: str
    uri: str
    is_model: bool


class AliasProtection:
    """Reads and changes the rules of one store."""

    def __init__(self, db: Database, assets: AssetStore, aliases: AliasStore, guard: PinGuard) -> None:
        self._db, self._pins = db, db.pins
        self._assets, self._aliases, self._guard = assets, aliases, guard

    async def protect(
        self, alias: str | None = None, *, stage: str | None = None, model: str | None = None, models_only: bool = False
    ) -> Protection:
        """Let only maintainers move an alias such as ``"production"``, or a ``stage``, of one ``model`` or of all.

        The versions that it points at are pinned: their files are copied to where writers cannot change them.
        Without ``model`` or ``models_only``, that includes data sets that have the alias, with a warning.

        Raises:
            Protected: this client is neither a maintainer nor an administrator.
            PartlyProtected: some versions could not be pinned.
            Superseded: the rule was lifted while its versions were copied.
        """
        rule = to_rule(alias, stage, model, models_only=models_only)
        await self._pins.require_maintainer(f"protect {rule.label}")
        identity = await self._db.store.auth.whoami()
        if identity.required and not self._db.artifact_root.is_cluster:
            raise Unsupported("protecting aliases needs a cluster: a local store has no maintainers or writers")
        if identity.required and identity.feature_level < LEVEL_5:
            raise Unsupported(f"protecting aliases needs feature level {LEVEL_5}: upgrade all replicas first")
        await self._guard.claimant.require_claim(f"protect {rule.label}")
        if not identity.required and self._db.artifact_root.is_cluster:
            logger.warning("every client counts as a maintainer until `synod auth enable`")
        revision = await self._db.revision()
        names = await self._pointers(rule, revision)
        copies = await self._plan(rule, names, revision) if rule.covers_data_sets else []
        if others := [each.version for each in copies if not each.is_model]:
            from synod.filestore.listing import abbreviate

            logger.warning(
                "the rule %s also covers data sets, and copies %s into the artifact root. To protect only models, lift "
                "it, and add it again with --models-only or models_only=True",
                rule.label,
                abbreviate(others),
            )
        await self._warn_if_unused(rule, names)
        begun = replace(rule, complete=False)
        await self._change_rules("protect", rule, lambda rules: rules if rule in rules else [*rules, begun])
        while unpinned := await self._db.transact(None, partial(self._complete, rule), reading=True):
            problems = []
            for name in unpinned:
                try:
                    await self._db.transact("protect", partial(self._adopt, name), reading=True)
                except (WrongState, InvalidValue) as error:
                    problems.append(error.reason)
            if problems:
                raise PartlyProtected(
                    f"{rule.label} is protected except for {len(problems)}: {'; '.join(problems[:5])}"
                )
        return await self.protection()

    async def warn_if_unused(self, rule: ProtectionRule) -> None:
        """Warn of a likely typing error. It is not refused, because a rule may precede its model or its alias."""
        await self._warn_if_unused(rule, await self._pointers(rule, await self._db.revision()))

    async def _warn_if_unused(self, rule: ProtectionRule, names: list[PointerName]) -> None:
        try:
            if rule.model is not None:
                await self._assets.asset(rule.model)
        except NotFound:
            logger.warning("no model or data set is called %r, so the rule %s covers none yet", rule.model, rule.label)
        else:
            if rule.alias is not None and not names:
                logger.warning("the alias %r is not set, so the rule %s covers none yet", rule.alias, rule.label)

    async def plan(self, rule: ProtectionRule) -> list[PlannedCopy]:
        """Return the versions whose files `protect` would copy now."""
        revision = await self._db.revision()
        return await self._plan(rule, await self._pointers(rule, revision), revision)

    async def _plan(self, rule: ProtectionRule, names: list[PointerName], revision: int) -> list[PlannedCopy]:
        unpinned = await self._unpinned(rule, names, revision)
        copied = await self._pins.records(unpinned.values(), revision)
        versions = {each.id: each for each in await self._assets.artifacts(unpinned.values(), revision) if each.uri}
        return [
            PlannedCopy(name.label, version.name or version.label, version.uri, is_model=version.type == MODEL_TYPE)
            for name, identity in unpinned.items()
            if identity not in copied and (version := versions.get(identity))
        ]

    async def unprotect(
        self, alias: str | None = None, *, stage: str | None = None, model: str | None = None, models_only: bool = False
    ) -> Protection:
        """Lift a rule of `protect`. `gc` then removes the pinned copies.

        Raises:
            Protected: this client is neither a maintainer nor an administrator.
            NotFound: there is no such rule, but another one that protects the same alias or stage.
        """
        rule = to_rule(alias, stage, model, models_only=models_only)
        await self._pins.require_maintainer(f"lift the protection of {rule.label}")

        def without_rule(rules: list[ProtectionRule]) -> list[ProtectionRule]:
            others = [each for each in rules if replace(each, complete=True) != rule]
            similar = [each for each in others if (each.alias, each.stage) == (alias, stage)]
            overlapping = [each.label for each in similar if None in {each.model, model}]
            if others == rules and overlapping:
                raise NotFound(f"no rule protects exactly {rule.label}, but one protects {overlapping[0]}")
            return others

        await self._change_rules("unprotect", rule, without_rule)
        for pin in await self._pins.pins(await self._db.revision()):
            if pin.name.matches(rule):
                await self._db.transact(None, partial(self._unpin, pin.name), reading=True)
        for record in await self._pins.all_records(await self._db.revision()):
            if not record.holders:
                version = record.artifact
                await self._db.transact(None, partial(self._drop, asset_name_of(version), version.id), reading=True)
        return await self.protection()

    async def protection(self, *, at: int | None = None) -> Protection:
        """Return the rules of `protect`, and what the protected aliases and stages point at."""
        revision = await self._db.at(at)
        policy, pins = await self._pins.policy(revision), await self._pins.pins(revision)
        return Protection(
            rules=policy.rules if policy else (),
            pins=tuple(Pin(pin.move, pin.members[-1].digest) for pin in pins if pin.members and pin.move),
        )

    async def _change_rules(
        self, action: str | None, rule: ProtectionRule, change: Callable[[list[ProtectionRule]], list[ProtectionRule]]
    ) -> None:
        async def build(txn: TransactionBuilder) -> None:
            policy = await self._pins.policy_for_update(txn) or ProtectionPolicy()
            rules = tuple(dict.fromkeys(change(list(policy.rules))))
            if rules != policy.rules:
                txn.put(self._pins.keys.policy, encode_policy(replace(policy, rules=rules)))
                txn.promoted[rule.label] = None

        await self._db.transact(action, build, reading=True)

    async def _complete(self, rule: ProtectionRule, txn: TransactionBuilder) -> list[PointerName]:
        """Mark a rule complete, or else return the pointers that still lack a pin. Raises `Superseded`.

        Those are looked for each time: while a version was copied, the rule may have been lifted with its pins, and
        added again.
        """
        policy, begun = await self._pins.policy_for_update(txn) or ProtectionPolicy(), replace(rule, complete=False)
        if begun not in policy.rules:
            if rule not in policy.rules:
                raise Superseded(f"a later request has lifted the rule {rule.label} while this one copied its versions")
            return []
        if txn.stale:  # its transaction would compare every key that is read below
            raise AttemptOutdated
        if unpinned := await self._unpinned(rule, await self._pointers(rule, txn.revision), txn.revision):
            return list(unpinned)
        rules = tuple(dict.fromkeys(rule if each == begun else each for each in policy.rules))
        txn.put(self._pins.keys.policy, encode_policy(replace(policy, rules=rules)))
        return []

    async def _unpinned(self, rule: ProtectionRule, names: list[PointerName], revision: int) -> dict[PointerName, int]:
        """Return those of a rule's `_pointers` that are set and have no pin, with the ids of their targets."""
        found = {}
        for name in names:
            if await self._pins.pin(name, revision) or (
                rule.models_only and await self._pins.is_other_asset(name, revision)
            ):
                continue
            if members := await self._guard.unpinned_members(name, revision):
                found[name] = members[-1].id
        return found

    async def _pointers(self, rule: ProtectionRule, revision: int) -> list[PointerName]:
        """Return the pointers that a rule protects, and that may be set."""
        if rule.stage is None:
            names = [PointerName.parse(alias) for alias in await self._aliases.aliases(at=revision)]
        else:
            models = filter(is_registered, await self._assets.assets(at=revision))
            names = [PointerName.parse(model.name, rule.stage) for model in models]
        return [name for name in names if name.matches(rule)]

    async def _adopt(self, name: PointerName, txn: TransactionBuilder) -> None:
        editor, revision = await self._guard.editor(txn), txn.revision
        needs_pin = await self._pins.is_protected(name, revision) and not await self._pins.pin(name, revision)
        if needs_pin and (members := await self._guard.unpinned_members(name, revision)):
            await editor.move(PinRecord(name=name), members, 0)  # no move, so it supersedes no request
            txn.touched[members[-1].id] = txn.promoted[name.label] = None

    async def _unpin(self, name: PointerName, txn: TransactionBuilder) -> None:
        editor, revision = await self._guard.editor(txn), txn.revision
        if not await self._pins.rules_for(name, revision) and (pin := await self._pins.pin(name, revision)):
            await editor.remove(pin)

    async def _drop(self, model: str, identity: int, txn: TransactionBuilder) -> None:
        editor = await self._guard.editor(txn)
        if not await self._pins.pins(txn.revision, model):
            await editor.drop(identity)


def to_rule(alias: str | None, stage: str | None, model: str | None, *, models_only: bool) -> ProtectionRule:
    """Return the rule that the arguments of `AliasProtection.protect` name. Raises `InvalidValue`."""
    if not isinstance(models_only, bool):
        raise InvalidValue(f"models_only is True or False, not {models_only!r}")
    if (alias is None) == (stage is None):
        raise InvalidValue("name either an alias, such as 'production', or a stage")
    if model is not None:
        validate_text("the name of a model", model, NAME_BYTES_MAX)
    if "*" in {alias, model}:
        raise InvalidValue("a rule has no wildcards: name one alias, and leave the model out to protect it in all")
    if stage is None:
        validate_alias(f"{model or 'model'}@{validate_word(alias)}")
    else:
        one_of(stage, "a protected stage", ACTIVE_STAGES)
    # Only models have stages, and a name needs no further limit. So each rule has one spelling.
    return ProtectionRule(
        alias=alias, stage=stage, model=model, models_only=models_only and stage is None and model is None
    )
