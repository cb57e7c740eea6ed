"""`tune_grpc`, a no-op kept for compatibility: the client uses `replica.rpc` instead of grpcio, and needs no tuning."""

from __future__ import annotations

from collections.abc import MutableMapping


def tune_grpc(environment: MutableMapping[str, str], *, child: bool = False) -> bool:
    """Do nothing and return False."""
    return False
