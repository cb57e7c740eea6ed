"""Refusals of etcd's calls that change members, users and roles. Each names the ``synod`` command that does the job.

What the request says goes into the command quoted for a shell. Words in capitals are for the operator to fill in.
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

__all__ = ["refuse_auth_change", "refuse_member_change"]

_ROLES: Final = {"root": "admin", **{role.name.lower(): role.name.lower() for role in Role}}


def refuse_member_change(request: Any, endpoints: Sequence[str]) -> RpcError:
    """The refusal of a member change in the cluster with these client addresses."""
    where = _option("endpoints", ",".join(endpoints) or "HOST:PORT")
    if isinstance(request, pb.MemberPromoteRequest):
        return _refusal(
            f"a new replica votes once it has caught up, without promotion: see `synod member list {where}`"
        )
    if isinstance(request, pb.MemberRemoveRequest):
        return _refusal(f"to remove this member, run `synod member remove {request.ID} {where}`")
    adding = isinstance(request, pb.MemberAddRequest)
    command = "synod member add" if adding else f"synod member replace {request.ID}"
    return _refusal(
        f"to {'add a member' if adding else 'move a member to another address'}, start the new replica with "
        f"`synod serve --join` and run `{command} {where} {'--id' if adding else '--with'} NEW_ID "
        f"{_option('peer', _address(request.peerURLs))} --client HOST:PORT`, or only `{command}` for a cluster that "
        "`synod cluster up` made"
    )


def refuse_auth_change(request: Any, tokens_file: str) -> RpcError:
    """The refusal of a change of users or roles. ``tokens_file`` is empty where the replica asks for no tokens."""
    token = f"synod token {shlex.quote(tokens_file or 'tokens.toml')}"
    if isinstance(request, pb.AuthDisableRequest):
        return _refusal("to stop asking for tokens, restart each replica with `synod serve --set security.tokens=`")
    if isinstance(request, pb.AuthEnableRequest) and tokens_file:
        return _refusal("authentication is enabled already, by the setting security.tokens")
    purpose, options = _token_change(request)
    afterwards = "copy the file to the other replicas"
    if not tokens_file:
        afterwards = "restart each replica with `synod serve --set security.tokens=tokens.toml`"
    return _refusal(f"{purpose}, run `{token} {options}`, then {afterwards}")


def _token_change(request: Any) -> tuple[str, str]:
    """What a request is meant to achieve, and the options of ``synod token`` that achieve it."""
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


def _refusal(text: str) -> RpcError:
    return RpcError(Status.UNIMPLEMENTED, printable(f"synod: nothing was changed; {text}"))
