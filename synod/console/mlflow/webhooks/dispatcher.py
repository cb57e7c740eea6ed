"""Runs a `Worker` for each active webhook, in every store that the console serves."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from replica.access.teams import team_prefix
from replica.client import AsyncStore
from replica.client.errors import InvalidArgument, LeaseLost, SynodError, Unauthenticated, WrongCluster
from replica.client.teams import teams_of
from replica.kv.auth.records import Rights
from replica.kv.operations import Identity, prefix_end
from synod.console.mlflow.webhooks.feed import EventFeed
from synod.console.mlflow.webhooks.sender import Sender
from synod.console.mlflow.webhooks.targets import Targets
from synod.console.mlflow.webhooks.worker import LOG, Worker
from synod.console.settings import Settings
from synod.metadata import AsyncMetadata, NotFound, WrongLayout
from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.storage.keys import Keys
from synod.metadata.storage.webhook_records import Webhook, webhook_prefix
from synod.metadata.webhooks.definitions import WebhookStore

SCAN_EVERY_S: Final = 10.0
"""How soon a console notices a webhook that was created or enabled through another one, or restarts a worker."""

RESTORED: Final = "It is disabled because this store was restored or copied. A maintainer can enable it again."


class Dispatcher:
    """The webhooks of one console. Events must be sent while no visitor is connected, so it has a token of its own.

    Raises `InvalidArgument` if the settings are invalid.
    """

    def __init__(self, settings: Settings, connect: Callable[[str], AsyncStore], artifacts: str) -> None:
        self._settings, self._connect, self._artifacts = settings, connect, artifacts
        self.targets, self.sender = Targets(settings), Sender(settings.webhook_ca_file)
        self.outcomes = Counter(delivered=0, retried=0, given_up=0)
        self.problems: set[str] = set()
        """What kept this console from sending at the last scan."""
        self._token = self._read_token()
        self._store: AsyncStore | None = None
        self._connecting = asyncio.Lock()
        self._feed = EventFeed()
        self._workers: dict[tuple[str, str], asyncio.Task[None]] = {}
        """By the store's prefix and the webhook's id."""
        self._due = asyncio.Event()

    def wake(self) -> None:
        """Look for changed webhooks now."""
        self._due.set()

    async def require_access(self, keys: Keys) -> None:
        """Raise `MlflowError` unless this console's token lets it deliver the webhooks of a store."""
        try:
            _, identity = await self._authenticate()
        except Unauthenticated:
            raise _no_access(keys) from None
        _require_rights(identity.rights, keys)

    async def run(self) -> None:
        """Run until cancelled. Without allowed hosts it returns at once, and never connects."""
        try:
            while self.targets.origins:
                self._due.clear()
                try:
                    problems = await self._scan()
                except Unauthenticated as error:
                    problems = {f"webhooks are not sent without a valid --webhook-token-file: {error.reason}"}
                except SynodError as error:
                    problems = {f"webhooks cannot be read: {error.reason}"}
                for problem in sorted(problems - self.problems):
                    LOG.warning("%s", problem)
                self.problems = problems
                with suppress(TimeoutError):
                    async with asyncio.timeout(SCAN_EVERY_S):
                        await self._due.wait()
        finally:
            await self._disconnect()

    async def _authenticate(self) -> tuple[AsyncStore, Identity]:
        """Return the connection. A new token in the file, or a restored cluster, needs a new one."""
        async with self._connecting:
            token = self._read_token()
            if self._store is not None and token == self._token:
                with suppress(WrongCluster):
                    return self._store, await self._store.auth.whoami()
            await self._disconnect()
            self._token, self._store = token, self._connect(token)
            return self._store, await self._store.auth.whoami()

    async def _scan(self) -> set[str]:
        """Start and stop workers, and return the reasons why webhooks have none."""
        store, identity = await self._authenticate()
        prefixes = map(team_prefix, await teams_of(store)) if self._settings.teams else [self._settings.prefix]
        problems, wanted = set(), set()
        for prefix in prefixes:
            metadata = AsyncMetadata(store, prefix=prefix)
            metadata.backend.db.pins.note_identity(identity)
            webhooks = WebhookStore(metadata.backend)
            try:
                enabled = [each for each in await webhooks.all(identity.revision) if each.enabled_in]
            except (WrongLayout, msgspec.MsgspecError, ValueError) as error:  # the other teams must go on
                problems.add(f"the webhooks of {prefix} cannot be read: {error}")
                continue
            for webhook in enabled:
                if obstacle := self._obstacle(metadata, webhook, identity.rights):
                    problems.add(f"the webhook {webhook.name!r} of {prefix} is not sent. {obstacle}")
                    continue
                wanted.add(key := (prefix, webhook.id))
                if key not in self._workers or self._workers[key].done():
                    self._workers[key] = asyncio.create_task(self._work(metadata, webhook))
        await self._stop(self._workers.keys() - wanted)
        return problems

    def _obstacle(self, metadata: AsyncMetadata, webhook: Webhook, rights: Rights) -> str:
        if not WebhookStore(metadata.backend).is_active(webhook):
            return RESTORED
        try:
            self.targets.require(metadata.keys.prefix, webhook)
            _require_rights(rights, metadata.keys)
        except MlflowError as error:
            return error.message
        return ""

    async def _work(self, metadata: AsyncMetadata, webhook: Webhook) -> None:
        """Run a worker until it ends. The next scan starts another if the webhook still needs one."""
        store, prefix = MlflowStore(metadata, self._artifacts), metadata.keys.prefix.decode()
        worker = Worker(
            store, webhook, feed=self._feed, targets=self.targets, sender=self.sender, outcomes=self.outcomes
        )
        try:
            with suppress(LeaseLost, NotFound):  # the webhook was deleted, or another console has taken over
                await worker.run()
        except SynodError as error:
            LOG.warning("the webhook %r of %s is interrupted: %s", webhook.name, prefix, error.reason)
        except Exception:  # noqa: BLE001 - the other webhooks must go on
            LOG.exception("the webhook %r of %s is interrupted", webhook.name, prefix)

    async def _stop(self, keys: Collection[tuple[str, str]]) -> None:
        tasks = [self._workers.pop(key) for key in keys]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _disconnect(self) -> None:
        await self._stop(list(self._workers))
        store, self._store = self._store, None
        if store is not None:
            await store.close()

    def _read_token(self) -> str:
        path = self._settings.webhook_token_file
        try:
            return Path(path).read_text(encoding="ascii").strip() if path else ""
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", "it holds no token")
            raise InvalidArgument(f"cannot use the webhook token file {path}: {reason}") from None


def _require_rights(rights: Rights, keys: Keys) -> None:
    read, written = keys.prefix, webhook_prefix(keys)
    if not (rights.readable.covers(read, prefix_end(read)) and rights.writable.covers(written, prefix_end(written))):
        raise _no_access(keys)


def _no_access(keys: Keys) -> MlflowError:
    return invalid(
        "This console cannot deliver events. Ask its operator for a --webhook-token-file whose token may read "
        f"{keys.prefix.decode()} and write {webhook_prefix(keys).decode()}."
    )
