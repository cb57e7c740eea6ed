"""One user of the metadata store, which makes one call at a time."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import closing, suppress

from bench.load.metadata.calls import ConsoleCalls, LibraryCalls, MlflowCalls, UserState
from bench.load.metadata.console import ConsoleConnection
from bench.workloads.calls import PRECEDING, WRITING_CALLS
from replica.client import AsyncStore, SynodError
from replica.client.store import count_failovers
from synod.metadata import Metadata
from synod.metadata.api.fluent import connect


class User:
    """A user with its own connections to the store and to its region's console."""

    def __init__(self, state: UserState) -> None:
        self.state = state
        self._store = connect(state.site.url, timeout_s=state.site.timeout_s, drain_s=0.0)
        self._console = ConsoleConnection(state.site)
        self._library = LibraryCalls(state, Metadata(self._store, prefix=state.site.prefix))
        self._apis = {"mlflow": MlflowCalls(state, self._console), "console": ConsoleCalls(state, self._console)}

    def perform(self, call: str) -> None:
        """Make a call by its name, and wait until the store has acknowledged it."""
        api, _, method = call.partition("_")
        (getattr(self._apis[api], method) if api in self._apis else getattr(self._library, call))()

    def warm_up(self, calls: Collection[str]) -> None:
        """Make each call once, so that no timed call pays for connecting, for an import or for an empty cache.

        A call that needs a run starts one, so the user is left with the runs that it will write to or end.
        """
        for call in sorted(calls, key=lambda call: call not in PRECEDING.values()):  # a run ends before the next starts
            try:
                self.perform(call)
            except TimeoutError:
                if call not in WRITING_CALLS:  # a write goes on, and reaches a slow store later
                    raise

    def count_failovers(self) -> tuple[int, int]:
        """Return how often the user's own client has left a replica, and how often it has probed for a leader."""

        async def count(store: AsyncStore) -> tuple[int, int]:
            return count_failovers(store)

        return self._store.call(count)

    def close(self) -> None:
        """End the user's run and disconnect. The ledger shows whether the end was acknowledged."""
        with closing(self._store), closing(self._console), suppress(SynodError, TimeoutError):
            self._library.close()
