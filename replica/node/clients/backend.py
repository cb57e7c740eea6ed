"""The interface through which client sessions use their replica; `replica.node.engine.Engine` implements it."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple, Protocol

from replica.consensus.interface import Command, Reject
from replica.driver.inbox import Inbox
from replica.driver.protocol_driver import ProtocolDriver
from replica.kv import operations as kv
from replica.kv.objects import BatchPart, SupportedOperations
from replica.kv.objects.session_ids import SessionIdGenerator
from replica.node.availability import Availability
from replica.node.peers.features import FeatureGate
from replica.node.response_budget import ResponseBudget
from replica.node.slices import Slicer
from replica.node.state import ReplicatedState
from replica.wire import typed as wire

from .access_control import AccessControl
from .stream import PendingRead


class PerKeyProfile(NamedTuple):
    """What sessions need to know about a protocol without a total order."""

    abilities: SupportedOperations
    has_local_state: bool
    """There is an applied state that stale reads can use."""
    linearizable: bool
    shared_puts_max: int
    """Maximum number of puts to different keys that may share a command."""
    session_ids: SessionIdGenerator


class RequestQueue(Protocol):
    """The input side of the main loop."""

    inbox: Inbox

    @property
    def halted(self) -> bool: ...

    async def until(self, condition: Callable[[], bool]) -> None: ...

    def sync_stall_s(self) -> float: ...

    def propose(self, *commands: Command) -> None: ...

    def request_read(self, read: PendingRead) -> None: ...


class Backend(Protocol):
    """See `replica.node.engine.Engine` for the members."""

    access: AccessControl
    availability: Availability
    features: FeatureGate
    slicer: Slicer
    responses: ResponseBudget
    state: ReplicatedState
    driver: ProtocolDriver
    per_key: PerKeyProfile

    @property
    def loop(self) -> RequestQueue: ...

    @property
    def may_issue_session_ids(self) -> bool: ...

    @property
    def serves_follower_reads(self) -> bool: ...

    def is_leader(self) -> bool: ...

    def spawn(self, work: Coroutine[Any, Any, object]) -> None: ...

    def propose_detached(
        self,
        operations: bytes,
        count: int,
        done: Callable[[bytes | Reject], None],
        *,
        system: bool = False,
        principal: bytes = b"",
    ) -> None: ...

    def propose_part(self, part: BatchPart, done: Callable[[bytes | Reject], None]) -> None: ...

    def add_lease_ttls(self, results: list[kv.AnyResult]) -> list[kv.AnyResult]: ...

    def leader(self, hint: int | None = None) -> tuple[int, str]: ...

    def check_disks(self, hello: wire.Hello) -> tuple[wire.Code, str] | None:
        """Return the error for a client that knows this replica's id with another disk."""

    def make_welcome(self) -> wire.ServerFrame.Welcome: ...
