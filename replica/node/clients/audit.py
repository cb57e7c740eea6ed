"""The audit log: denials, administrative calls, and changes of rights and quotas. It never holds a secret."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message
from msgspec.structs import asdict

from replica.client.errors import SynodError
from replica.kv import operations as kv
from replica.node.telemetry.logs import Logger
from replica.node.telemetry.metrics import NodeMetrics
from replica.rpc import RpcError

DENIALS_PER_S_MAX: Final = 100
"""Further denials within a second are only counted, so that no client can fill the disk. So are further logins,
and further administrative calls.
"""


def describe_outcome(error: BaseException) -> str:
    """Return the outcome of an administrative call that has raised ``error``."""
    if not isinstance(error, Exception):
        return "ended early"
    if isinstance(error, SynodError):
        return f"{'unknown' if error.may_have_taken_effect else 'refused'}: {error.reason}"
    return f"refused: {error.details() if isinstance(error, RpcError) else error}"


class AuditLog:
    """Writes one replica's audit lines."""

    def __init__(
        self, log: Callable[[], Logger], metrics: NodeMetrics, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._log = log
        self._metrics = metrics
        self._clock = clock
        self._window_end = 0.0
        self._counts: Counter[str] = Counter()

    def record_denial(self, by: str, action: str, reason: str, **names: str) -> None:
        """Log that a client was denied. ``names`` are its `token_names`."""
        self._metrics.access_denied += 1
        if self._within_limit("denied"):
            self._log().warning("audit", action=action, by=by, **names, outcome=f"denied: {reason}")

    def record_call(
        self, by: str, action: str, request: Message | Mapping[str, object], outcome: str, **names: str
    ) -> None:
        """Log an administrative call of either API."""
        # Any client can make its calls fail or end early, which must not crowd out the lines of those that took effect.
        kind = outcome.partition(":")[0]
        if self._within_limit("administrative" if kind in {"done", "started"} else kind):
            if isinstance(request, Message):
                request = MessageToDict(request, preserving_proto_field_name=True)
            self._log().info("audit", action=action, by=by, **names, request=request, outcome=outcome)

    def record_applied(self, by: str, operation: kv.AnyOperation, result: kv.AnyResult, **names: str) -> None:
        """Log an operation that the state machine denied, or one that changes access control or a quota."""
        details = {}
        if isinstance(operation, kv.WithRoles):
            details["roles"] = "all" if operation.roles is None else str(operation.roles)
            operation = operation.operation
        elif isinstance(operation, kv.WithProfile):
            details = {"address": operation.address, "has_groups_claim": str(operation.has_groups_claim)}
            operation = operation.operation
        action = type(operation).__name__
        is_invalid_quota = isinstance(operation, kv.SetQuota) and getattr(result, "code", "") == kv.Failure.INVALID
        if isinstance(result, kv.Failed) and not (result.code.startswith(kv.AuthFailure.PREFIX) or is_invalid_quota):
            self.record_denial(by, action, result.message, **names)
            return
        if isinstance(operation, kv.LoginOperation) and not self._within_limit("login"):  # any client may attempt one
            return
        request = {name: str(value) for name, value in asdict(operation).items() if name != "password_hash"}
        outcome = f"refused: {result.message}" if isinstance(result, kv.Failed) else "done"
        self._log().info("audit", action=action, by=by, **names, request=request | details, outcome=outcome)

    def _within_limit(self, outcome: str) -> bool:
        self.flush()
        self._counts[outcome] += 1
        return self._counts[outcome] <= DENIALS_PER_S_MAX

    def flush(self) -> None:
        """Once a second has passed, log how many of its lines were omitted."""
        if (now := self._clock()) >= self._window_end:
            for outcome, count in self._counts.items():
                if count > DENIALS_PER_S_MAX:
                    self._log().warning("audit", outcome=outcome, omitted=count - DENIALS_PER_S_MAX)
            self._window_end = now + 1
            self._counts.clear()
