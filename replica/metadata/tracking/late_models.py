"""Registers the models of a spool, which may arrive after newer models or later changes of their aliases.

An alias moves only if its last change was requested before the model was logged, by the clocks of the two clients.
Deleting or renaming a model changes all aliases under its name. Versions are numbered on arrival, so a late one does
become ``latest``. Both cases are reported.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import Any, Final

from replica.metadata.assets.references import LATEST
from replica.metadata.backend import Backend
from replica.metadata.lifecycle.records import Header
from replica.metadata.model import PUBLISHED, Artifact, now_ms
from replica.metadata.storage.keys import EdgeCode
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.records import LoggedFile

LATE_MS: Final = 5000
"""A live run's record that is younger than this counts as concurrent with other changes, and costs no further read."""


class ModelRegistrar:
    """Registers one run's models. With ``replay``, all of them are late."""

    def __init__(
        self, header: Header, report: Callable[[str], object], withheld: dict[str, str], *, replay: bool
    ) -> None:
        self._report, self._replay = report, replay
        started = header.attempt or header.begin
        self._started_ms = started.time_ms if started else header.created_ms
        """The time of a model that has none. By the time of its arrival, it would keep its aliases from newer ones."""
        self._uncommitted: dict[str, str] = {}
        self._notes: dict[str, str] = {}
        """The last report about each alias or model; empty if there is nothing to report."""
        self._withheld = withheld
        """For each alias that was not moved, the external id of the last model that was logged with it."""

    async def write(
        self, backend: Backend, txn: TransactionBuilder, run: int, record: LoggedFile, **fields: Any
    ) -> None:
        """Add a model's next version to a transaction. Call `note_committed` if that commits."""
        name, changed, newer, is_released = record.name, [], None, False
        if record.time_ms and (self._replay or now_ms() - record.time_ms > LATE_MS):
            await txn.prefetch([backend.keys.asset_name(name), backend.keys.name_release(name)])
            asset = 0 if (item := await txn.get(backend.keys.asset_name(name))) is None else int(item.value)
            release = await txn.get(backend.keys.name_release(name))
            is_released = release is not None and int(release.value) > record.time_ms
            times = {each: await backend.promotion_log.last_change_ms(txn, asset, each) for each in record.aliases}
            changed = [alias for alias, time_ms in times.items() if is_released or time_ms > record.time_ms]
            if asset and (latest := await backend.assets.newest(asset, {PUBLISHED}, txn.revision)) is not None:
                external_id, logged_ms = _last_logged(backend).get(name, ("", 0))
                if (logged_ms if external_id == latest.external_id else latest.create_time_ms) > record.time_ms:
                    producers = await backend.db.read_ids(
                        backend.keys.edges_of(latest.id, EdgeCode.PRODUCERS), txn.revision
                    )
                    newer = None if run in producers else latest.name  # a backfill keeps a run's own order
        aliases = [alias for alias in record.aliases if alias not in changed]
        time_ms = record.time_ms or self._started_ms
        version = (await backend.models.write_output(txn, run, name, aliases, logged_ms=time_ms, **fields)).name
        self._uncommitted = dict.fromkeys(aliases, "")
        for alias in changed:
            change = f"a model called {name} was deleted or renamed" if is_released else f"{alias} was changed"
            self._uncommitted[alias] = (
                f"run {run}: {version} is registered, but {change} after it was logged, so the alias stays as it "
                f"is. To move it: {shlex.join(['synod', 'md', 'alias', alias, version or ''])}"
            )
        released = f"{name}@{LATEST}"
        self._uncommitted[released] = ""  # a model that was logged after the deletion withdraws the report
        if newer:
            self._uncommitted[name] = (
                f"run {run}: {name} and {name}@latest now name this run's model, although it was logged before "
                f"{newer} was registered. To serve a chosen version, use its number or an alias"
            )
        elif is_released:
            self._uncommitted[released] = (
                f"run {run}: {name} and {name}@latest now name this run's model, although a model called {name} was "
                "deleted or renamed after it was logged. Delete this one too if it must not be served"
            )

    def note_committed(self, backend: Backend, record: LoggedFile) -> None:
        """Note that the last `write` has taken effect. Only a replay defers its reports to `flush`."""
        if record.time_ms:
            _last_logged(backend)[record.name] = record.external_id, record.time_ms
        for alias in record.aliases:
            if self._uncommitted.get(alias):
                self._withheld[alias] = record.external_id
            else:
                self._withheld.pop(alias, None)
        self._notes |= self._uncommitted
        self._uncommitted = {}
        if not self._replay:
            self.flush()

    def is_protected(self, output: Artifact) -> bool:
        """Return True if ``keep=`` must spare a version, because the user may still move an alias to it."""
        return output.external_id in self._withheld.values()

    def flush(self) -> None:
        """Report what the models since the last call have left unchanged or displaced."""
        notes, self._notes = self._notes, {}
        for note in filter(None, notes.values()):
            self._report(note)


def _last_logged(backend: Backend) -> dict[str, tuple[str, int]]:
    """Return the external id and the time of the last record of each model that this client has uploaded.

    The store has only the time of a version's arrival, by which spools that are synced in order would look overtaken.
    """
    return backend.db.cache("last logged models", dict[str, tuple[str, int]])
