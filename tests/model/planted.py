"""Planted bugs: overrides of one method each, in different areas, which random search must find."""

from collections.abc import Callable
from typing import NamedTuple
from unittest import mock

from msgspec.structs import replace

from synod.metadata.assets.aliases import AliasStore
from synod.metadata.index.changes import ChangeParser
from synod.metadata.maintenance.space.garbage import FileGroup
from synod.metadata.maintenance.space.planner import Planner
from synod.metadata.metrics.truncation import PointTruncator


class PlantedBug(NamedTuple):
    owner: type
    method: str
    override: Callable
    """Receives the original method, and then its arguments."""
    rules: str
    """The rules of its area. A search among them is short enough for every change."""
    symptom: str
    """A regular expression for the failure."""

    def patch(self):
        original = getattr(self.owner, self.method)
        return mock.patch.object(self.owner, self.method, lambda *args, **kw: self.override(original, *args, **kw))


def _keep_the_first_repeated_step(original, self, identity, step, *others, **options):
    return original(self, identity, step + 1, *others, **options)


def _leave_aliases_behind(original, self, txn, asset, alias, _new_alias):
    return original(self, txn, asset, alias, None)


def _overlook_stages(original, self, node):
    return original(self, replace(node, stage=None))


def _overlook_references(original, self):
    self.references.clear()
    return original(self)


def _overlook_changed_objects(original, self, changes, batch):
    events = tuple(each for each in batch.events if b"/o/" not in each.item.key or each.item.version <= 1)
    return original(self, changes, replace(batch, events=events))


PLANTED = {
    "truncation": PlantedBug(
        PointTruncator, "truncate", _keep_the_first_repeated_step,
        "train resume log log_point merge_points", r"subject: +\('(points|run)'",
    ),
    "renaming": PlantedBug(
        AliasStore, "write_rename", _leave_aliases_behind,
        "publish_draft set_alias rename_model remove_alias", r"subject: +\('(model|alias|version|history)'",
    ),
    "deletion": PlantedBug(
        Planner, "_users", _overlook_stages,
        "create_run register_upload set_stage delete_run",
        r"is gone|the model rejects it|subject: +\('(model|version)'",
    ),
    "collection": PlantedBug(
        FileGroup, "garbage", _overlook_references,
        "train register_upload copy_version delete_version gc", r"is gone|subject: +\('(file|content)'",
    ),
    "search-cache": PlantedBug(
        ChangeParser, "add", _overlook_changed_objects,
        "train rename_run tag_run soft_delete_run restore_run", r"MlflowReader disagrees",
    ),
}  # fmt: skip
