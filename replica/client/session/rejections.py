"""Classification of the codes with which a replica rejects operations."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Final

from replica.client.errors import (
    InvalidArgument,
    NotCommitted,
    PermissionDenied,
    Refused,
    StorageFull,
    TooLarge,
    Unauthenticated,
    Unsupported,
    WrongCluster,
    with_reason_code,
)
from replica.kv.operations import Failure
from replica.wire.typed import Code, Rejection

PERMANENT: Final[Mapping[int, Callable[[str], NotCommitted]]] = MappingProxyType(
    {
        Code.INVALID: InvalidArgument,
        Code.UNSUPPORTED: Unsupported,
        Code.TOO_LARGE: TooLarge,
        Code.STORAGE_FULL: StorageFull,
        Code.INTERNAL: Refused,
        Code.WRONG_CLUSTER: WrongCluster,
        Code.WIRE_VERSION: WrongCluster,
        Code.UNAUTHENTICATED: Unauthenticated,
        Code.PERMISSION_DENIED: PermissionDenied,
    }
)
"""Rejections that a retry would meet again, with their exceptions."""

PER_OPERATION: Final = frozenset({Code.INVALID, Code.TOO_LARGE, Code.UNSUPPORTED, Code.PERMISSION_DENIED})
"""Rejections that a single operation of a batch may have caused."""

CLUSTER_WIDE: Final = frozenset({Code.UNSUPPORTED})
"""Rejections due to the kind of protocol, which a cluster never changes: earlier attempts were rejected too."""

NOT_RECORDED: Final = frozenset({Failure.CROWDED, Failure.WINDOW, Failure.UNAUTHENTICATED})
"""Failures that the session does not record as executed: another attempt may still take effect."""


def permanent_error(rejection: Rejection, reason: str) -> NotCommitted:
    """Return the exception for a rejection whose code is `PERMANENT`."""
    return with_reason_code(PERMANENT[rejection.code](reason), rejection.reason_code)


def reason_of(code: int, message: str) -> str:
    """Return the replica's message, or else the name of the code."""
    return message or Code.Name(Code.ValueType(code)).lower().replace("_", " ")
