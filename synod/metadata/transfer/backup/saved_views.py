"""Restores the console's saved views. Their URLs contain ids, which an import changes."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import parse_qsl, urlencode

from synod.metadata.model import SERIAL_BITS
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.saved_views import VIEWS_MAX, SavedView, decode_view
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.transfer.plan import ImportPlan
from synod.metadata.transfer.report import ImportReport

KIND: Final = "saved views"

_NUMBER: Final = re.compile(r"\b\d+\b", re.ASCII)
_ID_PARAMETERS: Final = ("runs", "experiment")


async def restore_views(db: Database, views: Sequence[SavedView], plan: ImportPlan, report: ImportReport) -> None:
    """Add the views whose names are free, once the plan has been applied, and report the others."""
    if not views:
        return
    here = {each.name: each.url for each in await read_views(db, await db.revision())}
    for view in views:
        url, obstacle = translate_url(view.url, plan), ""
        if view.name in here and here[view.name] in {url, view.url}:
            report.there[KIND] += 1
        elif view.name in here:
            obstacle = "another view has its name here"
        elif url is None:
            obstacle = "it names an object that the backup does not have"
        elif len(here) >= VIEWS_MAX:
            obstacle = f"a store has at most {VIEWS_MAX} views"
        else:
            here[view.name] = url
            report.added[KIND] += 1
            if not report.dry_run:
                await _add_view(db, SavedView(view.name, url))
        if obstacle:
            report.conflicts.append(f"the saved view {view.name!r} is not restored, because {obstacle}")


async def read_views(db: Database, revision: int) -> list[SavedView]:
    """Return a store's views."""
    return [decode_view(item.value) for item in await db.read_prefix(db.keys.views, revision)]


def translate_url(url: str, plan: ImportPlan) -> str | None:
    """Return a view's URL with the ids that its objects have here, or None if one of them is missing.

    A revision of the source means nothing here, so a view of an earlier state becomes one of the present.
    """

    def translate_id(number: re.Match[str]) -> str:
        # An id is so large that no other number in a filter is likely to equal one.
        decision = plan.decisions.get(number[0])
        return number[0] if decision is None or int(number[0]) < 1 << SERIAL_BITS else str(decision.id)

    path, _, query = url.partition("?")
    parameters = [(name, value) for name, value in parse_qsl(query) if name != "at"]
    ids = [each for name, value in parameters if name in _ID_PARAMETERS for each in _NUMBER.findall(value)]
    if any(each not in plan.decisions for each in ids):
        return None
    query = urlencode([(name, _NUMBER.sub(translate_id, value)) for name, value in parameters])
    return f"{path}?{query}" if query else path


async def _add_view(db: Database, view: SavedView) -> None:
    async def build(txn: TransactionBuilder) -> None:
        if await txn.get(key := db.keys.view(view.name)) is None:
            txn.put(key, encode(view))

    await db.transact("import", build)
