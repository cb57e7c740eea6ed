"""How the top-level functions, and the runs and versions that they return, reach a metadata store."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Self, TypeVar

from replica.access.passwords import environment_token
from replica.client import Store
from replica.client.options import OptionFields, Options, make_options
from replica.client.port import scheme_of
from replica.client.store_choice import LOCAL_URL, local_store, select_url, with_choice
from synod.metadata.backend import Backend
from synod.metadata.storage.database import select_prefix
from synod.metadata.sync import Metadata
from synod.metadata.tracking.connections import CONNECTIONS

R = TypeVar("R")


class Connection(NamedTuple):
    """How to reach a metadata store through the process's shared connections."""

    url: str
    options: Options
    prefix: str
    store: Store | None = None
    """The client of a store in memory, which no other connection reaches."""

    @classmethod
    def to(cls, endpoints: str | None, prefix: str) -> Self:
        """Return the connection that the arguments of a top-level function name."""
        url = resolve_url(endpoints)
        return cls(url, own_options(url), select_prefix(prefix))

    def call(self, work: Callable[[Metadata], R]) -> R:
        if self.store is not None:
            return work(Metadata(self.store, prefix=self.prefix))
        return CONNECTIONS.call(self.url, self.options, lambda store: work(Metadata(store, prefix=self.prefix)))


def on_backend(metadata: Metadata, work: Callable[[Backend], Awaitable[R]]) -> R:
    """Run something that `Metadata` has no method for."""
    return metadata.store.call(lambda inner: work(metadata._inner(inner).backend))


def resolve_url(url: str | None) -> str:
    """Return the URL of a store; by default that of the environment."""
    found = url if url is not None else select_url(LOCAL_URL)
    # Use an absolute path, so that workers and `synod md sync` find the same store from another environment.
    return f"{LOCAL_URL}{local_store(found)}" if scheme_of(str(found)) == "local" else found


def complete_options(url: str, given: OptionFields, *, connects: bool = True) -> OptionFields:
    """Return a client's options with the credentials of the environment."""
    get = os.environ.get
    options: OptionFields = {
        "token": "" if given.get("user") else environment_token(),
        "tls_authority": get("SYNOD_TLS_AUTHORITY", ""),
        "tls_certificate": get("SYNOD_TLS_CERTIFICATE", ""),
        "tls_key": get("SYNOD_TLS_KEY", ""),
        **given,
    }
    return with_choice(url, options, connects=connects)


def own_options(url: str, *, connects: bool = True) -> Options:
    """Return the options of the connections that these functions share."""
    return make_options(complete_options(url, {"drain_s": 0.0}, connects=connects))


def with_connection(endpoints: str | None, work: Callable[[Store], R]) -> R:
    """Run ``work`` with a shared connection."""
    url = resolve_url(endpoints)
    return CONNECTIONS.call(url, own_options(url), work)
