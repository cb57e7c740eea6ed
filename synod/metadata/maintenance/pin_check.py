"""Finds the protected aliases and stages whose ordinary keys differ from their pins.

Writers cannot change a pin, but they can rewrite those keys, as release 0.5.0 did. Readers follow the pin, but whatever
reads the keys themselves gets another version.
"""

from __future__ import annotations

import shlex

from synod.metadata.backend import Backend
from synod.metadata.model import ACTIVE_STAGES
from synod.metadata.storage.keys import ALIAS
from synod.metadata.storage.pin_records import PinRecord, PointerName


async def find_pin_mismatches(backend: Backend, revision: int) -> list[str]:
    """Return a description of each, with the commands that correct it."""
    pins = backend.db.pins
    if await pins.policy(revision) is None:
        return []
    names = {pin.name for pin in await pins.pins(revision)} | await _read_ordinary_names(backend, revision)
    found = []
    for name in sorted(names):
        pin = await pins.pin(name, revision)
        if pin is not None and (target := await _read_ordinary_target(backend, name, revision)) != pin.target:
            versions = await backend.assets.artifacts([] if target is None else [target], revision)
            found.append(_describe(pin, versions[0].name or str(target) if versions else str(target or "")))
    return found


async def _read_ordinary_names(backend: Backend, revision: int) -> set[PointerName]:
    """Return the aliases and stages that may be set without a pin."""
    db, keys = backend.db, backend.keys
    targets = {int(item.value) for item in await db.read_prefix(keys.aliases, revision)}
    references = await db.fetch_prefixes([keys.edges_of(target, ALIAS) for target in targets], revision)
    names = {PointerName.parse(item.value.decode()) for items in references for item in items}
    models = [asset.name for asset in await backend.assets.assets(at=revision) if asset.kind == "model"]
    names.update(PointerName.parse(model, stage) for model in models for stage in ACTIVE_STAGES)
    return {name for name in names if await db.pins.rules_for(name, revision)}


async def _read_ordinary_target(backend: Backend, name: PointerName, revision: int) -> int | None:
    if name.is_stage:
        return (await backend.promotions.unpinned_pointer(name.model, name.word, revision)).target
    return (await backend.promotions.unpinned_pointer(name.label, None, revision)).target


def _describe(pin: PinRecord, served: str) -> str:
    name, pinned = pin.name, pin.target_name
    if name.is_stage:
        steps = [["stage", version, stage] for version, stage in ((served, "None"), (pinned, name.word)) if version]
    else:
        steps = [["alias", name.label, pinned or "--remove"]]
    commands = " && ".join(shlex.join(["synod", "md", *step]) for step in steps)
    return (
        f"{name.label} differs from its pin: its key names {served or 'nothing'}, and clients get "
        f"{pinned or 'nothing'}. To make them agree, run as a maintainer: {commands}"
    )
