"""etcd as the system of a `Cluster`, for benchmarks: its command line, and its maintenance and cluster APIs.

The APIs are called through etcd's JSON gateway (3.4 and later), which needs no generated code. Member N of the layout
is named ``replica-N``; etcd assigns its own member ids, which are found by peer URL.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import closing
from http import HTTPStatus
from typing import Any, Final

import msgspec

from deploy.administration.admin import AdminError
from deploy.configuration.layout import ClusterLayout, ReplicaLayout

PROGRAM: Final = "etcd"

CALL_TIMEOUT_S: Final = 10.0

QUOTA_BYTES: Final = 8 << 30
"""etcd's backend quota. The default of 2 GiB would end a long run."""


class MemberStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A member's view of the cluster. ``member`` and ``leader`` are etcd's ids; ``leader`` is 0 if there is none."""

    member: int
    leader: int
    term: int
    committed: int
    revision: int
    learner: bool
    version: str


def arguments(layout: ClusterLayout, replica: ReplicaLayout, *, data: str, listen: Mapping[str, str]) -> list[str]:
    """Return the flags of one member. ``layout.options`` adds further ones; all else keeps etcd's defaults."""
    flags = {
        "name": f"replica-{replica.replica}",
        "data-dir": data,
        "listen-peer-urls": f"http://{listen['peer']}",
        "listen-client-urls": f"http://{listen['client']}",
        "initial-advertise-peer-urls": peer_url(replica),
        "advertise-client-urls": f"http://{replica.client}",
        # etcd ignores these three once the data directory exists.
        "initial-cluster": ",".join(f"replica-{each.replica}={peer_url(each)}" for each in layout.replicas),
        "initial-cluster-state": "existing" if replica.joining else "new",
        "initial-cluster-token": layout.cluster,
        "quota-backend-bytes": QUOTA_BYTES,
        "logger": "zap",
        "log-level": "warn",
        **layout.options,
    }
    return [f"--{name}={str(value).lower() if isinstance(value, bool) else value}" for name, value in flags.items()]


def peer_url(replica: ReplicaLayout) -> str:
    return f"http://{replica.peer}"


def status(address: str, *, timeout_s: float = CALL_TIMEOUT_S) -> MemberStatus:
    """Query one member. Raises `AdminError`."""
    reply = call(address, "maintenance/status", timeout_s=timeout_s)
    header = reply.get("header", {})
    return MemberStatus(
        member=int(header.get("member_id", 0)),
        leader=int(reply.get("leader", 0)),
        term=int(reply.get("raftTerm", 0)),
        committed=int(reply.get("raftIndex", 0)),
        revision=int(header.get("revision", 0)),
        learner=bool(reply.get("isLearner")),
        version=reply.get("version", ""),
    )


def transfer_leadership(leader: str, successor: str) -> None:
    """Move leadership between the members at these client addresses. Raises `AdminError`."""
    call(leader, "maintenance/transfer-leadership", {"targetID": str(status(successor).member)})


def metrics(address: str) -> str:
    """Return a member's metrics in Prometheus' text format. Raises `AdminError`."""
    return _request(address, "GET", "/metrics", None, CALL_TIMEOUT_S)[1].decode(errors="replace")


def call(
    address: str, method: str, request: Mapping[str, Any] | None = None, *, timeout_s: float = CALL_TIMEOUT_S
) -> dict[str, Any]:
    """Call a method of the v3 API, such as ``cluster/member/list``. Raises `AdminError`."""
    code, body = _request(address, "POST", f"/v3/{method}", json.dumps(request or {}), timeout_s)
    try:
        reply = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        raise AdminError(f"{address}: the response is not etcd's (HTTP status {code})") from None
    if code != HTTPStatus.OK:
        raise AdminError(f"{address}: {reply.get('message', f'HTTP status {code}')}")
    return reply


def _request(address: str, verb: str, path: str, body: str | None, timeout_s: float) -> tuple[int, bytes]:
    import http.client  # slow to import, and only benchmarks run etcd

    try:
        with closing(http.client.HTTPConnection(address, timeout=timeout_s)) as connection:
            connection.request(verb, path, body)
            response = connection.getresponse()
            return response.status, response.read()
    except (OSError, http.client.HTTPException) as error:
        raise AdminError(f"{address} does not answer: {error}", unreachable=True) from None
