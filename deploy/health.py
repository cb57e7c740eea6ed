"""Container health check: queries one replica's gRPC health service.

    python deploy/health.py ADDRESS

Exits with 0 if the replica is serving, and 1 otherwise. The image contains this as a standalone file that imports
nothing from Synod, because it runs every few seconds in every container.
"""

from __future__ import annotations

import sys
from typing import Any, Final

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

TIMEOUT_S: Final = 3.0


def serving(address: str, *, timeout_s: float = TIMEOUT_S) -> bool:
    """Return True if the replica reports that it is serving."""
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        try:
            stub: Any = health_pb2_grpc.HealthStub(channel)  # its methods are created at run time
            reply = stub.Check(health_pb2.HealthCheckRequest(), timeout=timeout_s)
        except grpc.RpcError:
            return False
    return bool(reply.status == health_pb2.HealthCheckResponse.SERVING)


if __name__ == "__main__":
    sys.exit(not serving(sys.argv[1]))
