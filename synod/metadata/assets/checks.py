"""The recorded checks of a version.

Each is a tag, ``synod.check.NAME``, whose value is JSON. So it is backed up, exported and deleted with its version, it
blocks no purge, and every release preserves it. A later result of the same name replaces the earlier one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final

import msgspec

from synod.datasets.checks.results import Check, Verdict, verdict_of, worst_first
from synod.metadata.assets.versions import AssetStore
from synod.metadata.model import ARCHIVED, MODEL_TYPE, NAME_BYTES_MAX, PUBLISHED, RESERVED, Artifact, Ref, now_ms
from synod.metadata.model.arguments import as_int, id_of, to_builtin
from synod.metadata.model.errors import InvalidValue, WrongState
from synod.metadata.objects.tags import TagStore, split_tags
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import validate_text
from synod.metadata.storage.transaction import TransactionBuilder

CHECK_TAG_PREFIX: Final = RESERVED + "check."
CHECK_FORMAT: Final = 1


class CheckStore:
    """Records and reads the checks of versions."""

    def __init__(self, db: Database, assets: AssetStore, tags: TagStore) -> None:
        self._db, self._assets, self._tags = db, assets, tags

    async def record_check(
        self, ref: Ref, name: str, *, passed: bool | None, violations: int | None = None, rows: int | None = None
    ) -> None:
        """Record the result of a check that any tool has run on a data set's version. It replaces that of its name.

        Args:
            passed: None if the check could not be decided.
            violations, rows: how many violations it found, and how many rows it checked.

        Raises:
            InvalidValue: an argument is invalid, or ``ref`` is no version of data. Nothing was recorded.
            WrongState: the version is a draft, which can still change, or is purged.
        """
        passed = to_builtin(passed)
        if passed is not None and not isinstance(passed, bool):
            raise InvalidValue(f"passed must be True, False or None, not a value of type {type(passed).__name__}")
        check = Check(
            name=name,
            result="undecided" if passed is None else "passed" if passed else "failed",
            violations=None if violations is None else as_int(violations, "violations"),
            rows=None if rows is None else as_int(rows, "rows"),
        )
        await self.record(id_of(ref), [check])

    async def record(self, identity: int, checks: Iterable[Check]) -> None:
        """Record any number of checks. The worst go first, so an interruption never leaves too good a verdict."""
        tags = dict(map(_encode, worst_first(checks)))
        for batch in split_tags(tags):
            await self._db.transact("record checks", partial(self._write, identity, batch))

    async def _write(self, identity: int, tags: Mapping[str, str], txn: TransactionBuilder) -> None:
        version = await self._assets.read_artifact(txn, identity)
        if not version.asset or version.type == MODEL_TYPE:
            raise InvalidValue(f"{version.label} is no version of data, so it takes no checks")
        if version.state not in {PUBLISHED, ARCHIVED}:
            raise WrongState(f"{version.label} is {version.state}, and only a published version takes checks")
        await self._tags.write_tags(txn, identity, tags)

    async def checks(self, ref: Ref, *, at: int | None = None) -> list[Check]:
        """Return the latest result of each check of a version, the failed ones first."""
        return decode_checks(await self._tags.tags(ref, at=at))

    async def verdicts(self, versions: Iterable[Artifact], revision: int) -> dict[int, Verdict]:
        """Return the verdict of each version that has been checked, by id."""
        ids = [each.id for each in versions if each.type != MODEL_TYPE]
        tags = await self._tags.tags_at(ids, revision)
        return {each: verdict for each in ids if (verdict := verdict_of(decode_checks(tags[each])))}


def decode_checks(tags: Mapping[str, str]) -> list[Check]:
    """Return the checks among an object's tags, the failed ones first."""
    own = (name for name in tags if name.startswith(CHECK_TAG_PREFIX))
    return worst_first(_decode(name.removeprefix(CHECK_TAG_PREFIX), tags[name]) for name in own)


def _encode(check: Check) -> tuple[str, str]:
    name = validate_text("the name of a check", check.name, NAME_BYTES_MAX - len(CHECK_TAG_PREFIX))
    fields = {"result": check.result, "violations": check.violations, "rows": check.rows, "time_ms": now_ms()}
    return CHECK_TAG_PREFIX + name, msgspec.json.encode({"format": CHECK_FORMAT} | fields).decode()


def _decode(name: str, text: str) -> Check:
    """A tag that a user or a later release has written in another format must not let a version pass."""
    try:
        fields = msgspec.json.decode(text, type=dict)
        if fields.get("format") == CHECK_FORMAT:
            return msgspec.convert(fields | {"name": name}, Check)
    except msgspec.DecodeError:
        pass
    return Check(name=name, result="undecided")
