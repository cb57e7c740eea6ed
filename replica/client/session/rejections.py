"""What a replica's refusals mean to whoever waits."""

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
)
from replica.kv.operations import Failure
from replica.wire.typed import Code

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
"""Refusals that another attempt would meet again, and what they become."""

PER_OPERATION: Final = frozenset({Code.INVALID, Code.TOO_LARGE, Code.UNSUPPORTED, Code.PERMISSION_DENIED})
"""Refusals that may be due to one operation among many."""

CLUSTER_WIDE: Final = frozenset({Code.UNSUPPORTED})
"""Refusals by the protocol, which a cluster keeps for life: an earlier attempt met them too."""

NOT_RECORDED: Final = frozenset({Failure.CROWDED, Failure.WINDOW})
"""Refusals after which the session does not count the sequence as executed: another attempt of it may take effect."""


def reason_of(code: int, message: str) -> str:
    """What a replica gives as its reason, in words."""
    return message or Code.Name(Code.ValueType(code)).lower().replace("_", " ")
