"""The keys and records of webhooks. No I/O.

The keys lie under ``webhooks/`` in a store's `replica.access.teams.protected_keys`. Only maintainers may write them.
Every reader may read them, so consoles encrypt whatever may hold a credential.

| Key | Value |
| --- | --- |
| ``h/ID`` | `Webhook`. It sorts first, so the removal of a team fences the consoles before it deletes the rest |
| ``s/ID/cursor`` | the revision up to which events have been queued |
| ``s/ID/q/REVISION INDEX`` | a `Delivery` that is waiting |
| ``s/ID/totals`` | `Totals` |
| ``s/ID/r/OUTCOME SLOT`` | a recent `Delivery`. Each outcome has its own ring, so successes never displace a failure |
| ``s/ID/locks/…`` | the lock of the console that delivers |
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from replica.access.teams import protected_keys
from replica.client import KeyValue
from synod.metadata.model.errors import WrongLayout
from synod.metadata.storage.keys import Keys, hexadecimal

FORMAT: Final = 1

RECENT_MAX: Final = 50
"""Of each webhook, so many delivered events are kept, and as many that were given up."""


class Subscription(msgspec.Struct, frozen=True, array_like=True):
    """The events that a webhook wanted after a revision. A disabled one wants none."""

    since: int
    events: tuple[str, ...]


class Webhook(msgspec.Struct, frozen=True, kw_only=True):
    """A receiver, and the events that it wants."""

    format: int = FORMAT
    id: str
    name: str
    description: str = ""
    events: tuple[str, ...]
    origin: str
    """The scheme, host and port of the URL."""
    target: str
    """The URL and the secret, encrypted."""
    enabled_in: str = ""
    """The `StoreIdentity.copy_id` of the store in which it was enabled; empty if it was disabled."""
    enabled_at: int = 0
    """The revision that the transaction which last enabled it had read."""
    earlier: tuple[Subscription, ...] = ()
    """What it wanted before this record was written, oldest first, as far as those events may not be queued yet."""
    create_time_ms: int = 0
    update_time_ms: int = 0
    created: int = 0
    revision: int = 0
    """The revisions of its key, which replace the stored ones."""

    @property
    def subscriptions(self) -> tuple[Subscription, ...]:
        """The earlier subscriptions and the present one."""
        return (*self.earlier, Subscription(self.revision, self.events if self.enabled_in else ()))

    def events_at(self, revision: int) -> tuple[str, ...]:
        """Return the events that it wanted when a revision was committed."""
        return next((each.events for each in reversed(self.subscriptions) if each.since < revision), ())


class Delivery(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One event for one webhook, with the result of its last attempt."""

    id: str
    revision: int
    index: int
    """Its position among the events of that revision."""
    time_ms: int
    event: str = ""
    """``ENTITY.ACTION``. If it is empty, this only reports events that cannot be sent, and `problem` says why."""
    subject: str = ""
    data: dict[str, Any] = {}
    """The payload. It is dropped when the delivery leaves the queue."""
    queued_ms: int = 0
    attempts: int = 0
    attempted_ms: int = 0
    status: int = 0
    """The HTTP status, or 0 if there was no response."""
    answer: str = ""
    """The beginning of the response's body, encrypted."""
    problem: str = ""
    """Empty if the receiver has accepted the event."""


class Totals(msgspec.Struct, frozen=True):
    """How many deliveries have left a webhook's queue."""

    delivered: int = 0
    given_up: int = 0


def webhook_prefix(keys: Keys) -> bytes:
    """Return the prefix of all keys of a store's webhooks."""
    return protected_keys(keys.prefix.decode()).encode() + b"webhooks/"


def definitions_prefix(keys: Keys) -> bytes:
    """Return the prefix of a store's `Webhook` records."""
    return webhook_prefix(keys) + b"h/"


class WebhookKeys:
    """The keys of one webhook."""

    def __init__(self, keys: Keys, identity: str) -> None:
        self.definition = definitions_prefix(keys) + identity.encode()
        self.state = webhook_prefix(keys) + f"s/{identity}/".encode()
        self.cursor = self.state + b"cursor"
        self.queue = self.state + b"q/"
        self.totals = self.state + b"totals"
        self.locks = self.state + b"locks/"
        self.recent = self.state + b"r/"

    def queued(self, delivery: Delivery) -> bytes:
        return self.queue + hexadecimal(delivery.revision) + b"%04x" % delivery.index

    def delivered(self, number: int) -> bytes:
        return self.recent + b"d%04x" % (number % RECENT_MAX)

    def given_up(self, number: int) -> bytes:
        return self.recent + b"g%04x" % (number % RECENT_MAX)


class _Format(msgspec.Struct):
    format: int


def decode_webhook(item: KeyValue) -> Webhook:
    """Decode a webhook, and fill in its revisions. Raises `WrongLayout`."""
    found = msgspec.msgpack.decode(item.value, type=_Format).format
    if found > FORMAT:
        raise WrongLayout(f"a webhook has format {found}, and this package reads {FORMAT}")
    webhook = msgspec.msgpack.decode(item.value, type=Webhook)
    return msgspec.structs.replace(webhook, created=item.create_revision, revision=item.mod_revision)


def decode_totals(item: KeyValue | None) -> Totals:
    return Totals() if item is None else msgspec.msgpack.decode(item.value, type=Totals)


decode_delivery: Final = msgspec.msgpack.Decoder(Delivery).decode
