"""Errors for etcd's unsupported member, user and role changes. Each names the equivalent `synod` command.

Values from the request are shell-quoted. Words in capitals are placeholders for the operator.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import urlsplit

from replica.node.clients.access import Role
from replica.output import printable
from replica.rpc import RpcError, Status
from replica.wire.etcd import auth_pb2
from replica.wire.etcd import rpc_pb2 as pb

__all__ = ["auth_change_error", "member_change_error"]

_ROLES: Final = {"root": "admin", **{role.name.lower(): role.name.lower() for role in Role}}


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
    return _unsupported(
        f"to {'add a member' if adding else 'move a member to another address'}, start the new replica with "
        f"`synod serve --join` and run `{command} {where} {'--id' if adding else '--with'} NEW_ID "
        f"{_option('peer', _address(request.peerURLs))} --client HOST:PORT`, or only `{command}` for a cluster that "
        "`synod cluster up` made"
    )


def auth_change_error(request: Any, tokens_file: str) -> RpcError:
    """Return the error for a user or role change. ``tokens_file`` is empty if tokens are disabled."""
    token = f"synod token {shlex.quote(tokens_file or 'tokens.toml')}"
    if isinstance(request, pb.AuthDisableRequest):
        return _unsupported("to disable authentication, restart each replica with `synod serve --set security.tokens=`")
    if isinstance(request, pb.AuthEnableRequest) and tokens_file:
        return _unsupported("authentication is enabled already, by the setting security.tokens")
    purpose, options = _token_change(request)
    afterwards = "copy the file to the other replicas"
    if not tokens_file:
        afterwards = "restart each replica with `synod serve --set security.tokens=tokens.toml`"
    return _unsupported(f"{purpose}, run `{token} {options}`, then {afterwards}")


def _token_change(request: Any) -> tuple[str, str]:
    """Return the purpose of a request, and the equivalent options of `synod token`."""
    fixed = "the roles are read, write and admin, and key prefixes belong to a token"
    match request:
        case pb.AuthEnableRequest():
            return "to enable authentication", "--name=root --role=admin"
        case pb.AuthUserAddRequest():
            return "a user is a token: to add one", f"{_option('name', request.name)} --role=write"
        case pb.AuthUserDeleteRequest():
            return "to delete this user", f"{_option('name', request.name)} --revoke"
        case pb.AuthUserChangePasswordRequest():
            return "the password is the token: to get a new one", f"{_option('name', request.name)} --rotate"
        case pb.AuthUserGrantRoleRequest():
            role = _ROLES.get(request.role, "write")
            return f"{fixed}: to set this user's role", f"{_option('name', request.user)} --update --role={role}"
        case pb.AuthUserRevokeRoleRequest():
            return "a token has one role: to lower it", f"{_option('name', request.name)} --update --role=read"
        case pb.AuthRoleGrantPermissionRequest():
            role = "read" if request.perm.permType == auth_pb2.Permission.READ else "write"
            key = request.perm.key.rstrip(b"\x00").decode(errors="replace")
            options = f"--name=USER --update --role={role} {_option('prefix', key)}"
            return f"{fixed}: to give a user access to this prefix alone", options
        case _:
            return f"{fixed}: to set what a user may do", "--name=USER --update --role=ROLE --prefix=PREFIX"


def _address(urls: Sequence[str]) -> str:
    try:
        return (urlsplit(urls[0]).netloc if urls else "") or "HOST:PORT"
    except ValueError:
        return "HOST:PORT"


def _option(name: str, value: str) -> str:
    return f"--{name}={shlex.quote(value)}"


def _unsupported(text: str) -> RpcError:
    return RpcError(Status.UNIMPLEMENTED, printable(f"synod: nothing was changed; {text}"))
