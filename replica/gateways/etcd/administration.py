"""Errors for etcd's unsupported member changes. Each names the equivalent `synod` command.

Values from the request are shell-quoted. Words in capitals are placeholders for the operator.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import urlsplit

from replica.rpc import RpcError, Status
from replica.text.output import printable
from replica.wire.etcd import rpc_pb2 as pb

_READDRESS: Final = (
    "to change the address of a member that keeps its data, edit its entry in `members` in every replica's "
    "configuration, restart it, and send the others SIGHUP"
)


def member_change_error(request: Any, endpoints: Sequence[str]) -> RpcError:
    """Return the error for a member change. ``endpoints`` are the cluster's client addresses."""
    where = _option("endpoints", ",".join(endpoints) or "HOST:PORT")
    if isinstance(request, pb.MemberPromoteRequest):
        return _unsupported(
            f"a new replica votes once it has caught up, without promotion: see `synod member list {where}`"
        )
    if isinstance(request, pb.MemberRemoveRequest):
        return _unsupported(f"to remove this member, run `synod member remove {request.ID} {where}`")
    adding = isinstance(request, pb.MemberAddRequest)
    command = "synod member add" if adding else f"synod member replace {request.ID}"
    purpose = "to add a member" if adding else f"{_READDRESS}. To move it to an empty disk"
    return _unsupported(
        f"{purpose}, start the new replica with "
        f"`synod serve --join` and run `{command} {where} {'--id' if adding else '--with'} NEW_ID "
        f"{_option('peer', _address(request.peerURLs))} --client HOST:PORT`, or only `{command}` for a cluster that "
        "`synod cluster up` made"
    )


def without_credentials(url: str) -> str:
    """Return a peer URL without its user and password, in which a slash or an at sign need not be escaped."""
    scheme, separator, rest = url.partition("://")
    return scheme + separator + rest.rpartition("@")[2] if separator else url.rpartition("@")[2]


def _address(urls: Sequence[str]) -> str:
    try:
        return (urlsplit(without_credentials(urls[0])).netloc if urls else "") or "HOST:PORT"
    except ValueError:
        return "HOST:PORT"


def _option(name: str, value: str) -> str:
    return f"--{name}={shlex.quote(value)}"


def _unsupported(text: str) -> RpcError:
    return RpcError(Status.UNIMPLEMENTED, printable(f"synod: nothing was changed; {text}"))
