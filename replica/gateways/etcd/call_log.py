"""Reports etcd's calls to the replica's logs: those that were refused, and the administrative ones."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from replica.client.errors import Overloaded, PermissionDenied, StorageFull, Unauthenticated
from replica.gateways.errors import Interrupted
from replica.node.clients.access import Grant, LoginShed
from replica.node.clients.audit import describe_outcome
from replica.node.clients.callers import name_caller
from replica.node.engine import Engine
from replica.rpc import RpcError, Status

from .administration import without_credentials
from .errors import WriteRefused
from .positions import InterruptedAt
from .services import Caller, Method

AUDITED_SIZE_MAX: Final = 1024
"""A request of more bytes is audited by its size. An outcome may quote it, and is cut to as many characters."""


class CallLog:
    """Every call that a replica serves passes through here once, whether its own client made it or a peer's."""

    def __init__(self, engine: Engine) -> None:
        self._refusals = engine.refusals
        self._audit_log = engine.access.audit_log

    def record_failure(self, method: Method, caller: Caller, grant: Grant | None, error: BaseException) -> None:
        """Record a call's error, if that is a refusal."""
        if isinstance(error, WriteRefused):
            self.record_refusal(method, caller, grant or error.grant, error.reason, operations=1)
        elif isinstance(error, Overloaded | StorageFull | LoginShed):
            self.record_refusal(method, caller, grant, error.reason)
        elif isinstance(error, RpcError) and error.status is Status.RESOURCE_EXHAUSTED:
            self.record_refusal(method, caller, grant, error.details().removeprefix("synod: "))

    def record_refusal(
        self, method: Method, caller: Caller, grant: Grant | None, reason: str, *, operations: int = 0
    ) -> None:
        """Record that a call, or a request on a stream, was refused."""
        client = name_caller(caller.auth, caller.peer, grant)
        self._refusals.record(client, f"{method.service}/{method.name}", reason, operations=operations)

    @contextmanager
    def audit(self, method: Method, request: Any, caller: Caller, grant: Grant | None) -> Iterator[None]:
        """Write the audit line of an administrative call when the block ends. Do nothing for any other call."""
        if method.is_administrative is None or not method.is_administrative(request):
            yield
            return
        outcome = "done"
        try:
            yield
        except InterruptedAt:
            raise  # it has taken effect, and only its wait moves
        except BaseException as error:
            # A denial has a line of its own, and an interrupted call gets one where it is repeated. A stream may have
            # sent data by then.
            has_other_line = isinstance(error, Interrupted | Unauthenticated | PermissionDenied) and not method.streams
            outcome = "" if has_other_line else describe_outcome(error)
            raise
        finally:
            if outcome:
                by, names = name_caller(caller.auth, caller.peer, grant), {} if grant is None else grant.names
                self._audit_log.record_call(by, method.name, _audited(request), outcome[:AUDITED_SIZE_MAX], **names)


def _audited(request: Any) -> Any:
    """Return what an audit line shows of a request."""
    if request.ByteSize() > AUDITED_SIZE_MAX:
        return {"omitted_bytes": request.ByteSize()}
    if urls := getattr(request, "peerURLs", None):
        request = copy.deepcopy(request)
        request.peerURLs[:] = map(without_credentials, urls)
    return request
