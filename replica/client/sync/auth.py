"""`Auth`, the synchronous API of access control."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from typing import Any, Concatenate, ParamSpec, TypeVar

from replica.client.auth import AsyncAuth

P = ParamSpec("P")
R = TypeVar("R")


def _blocking(method: Callable[Concatenate[AsyncAuth, P], Awaitable[R]]) -> Callable[Concatenate[Auth, P], R]:
    @functools.wraps(method)
    def call(self: Auth, /, *args: P.args, **kwargs: P.kwargs) -> R:
        result: R = self._call(lambda store: method(store.auth, *args, **kwargs))
        return result

    return call


class Auth:
    """`Store.auth`: the methods of `AsyncAuth`, which here block until the result is available."""

    def __init__(self, call: Callable[..., Any]) -> None:
        self._call = call

    whoami = _blocking(AsyncAuth.whoami)
    login = _blocking(AsyncAuth.login)
    login_oidc = _blocking(AsyncAuth.login_oidc)
    logout = _blocking(AsyncAuth.logout)
    account = _blocking(AsyncAuth.account)
    set_own_password = _blocking(AsyncAuth.set_own_password)
    create_own_token = _blocking(AsyncAuth.create_own_token)
    own_tokens = _blocking(AsyncAuth.own_tokens)
    revoke_own_token = _blocking(AsyncAuth.revoke_own_token)
    status = _blocking(AsyncAuth.status)
    describe = _blocking(AsyncAuth.describe)
    describe_details = _blocking(AsyncAuth.describe_details)
    describe_people = _blocking(AsyncAuth.describe_people)
    block = _blocking(AsyncAuth.block)
    unblock = _blocking(AsyncAuth.unblock)
    remove_roles = _blocking(AsyncAuth.remove_roles)
    restore_roles = _blocking(AsyncAuth.restore_roles)
    set_strict_leases = _blocking(AsyncAuth.set_strict_leases)
    enable = _blocking(AsyncAuth.enable)
    disable = _blocking(AsyncAuth.disable)
    add_user = _blocking(AsyncAuth.add_user)
    set_password = _blocking(AsyncAuth.set_password)
    delete_user = _blocking(AsyncAuth.delete_user)
    grant_role = _blocking(AsyncAuth.grant_role)
    revoke_role = _blocking(AsyncAuth.revoke_role)
    add_role = _blocking(AsyncAuth.add_role)
    delete_role = _blocking(AsyncAuth.delete_role)
    grant_permission = _blocking(AsyncAuth.grant_permission)
    revoke_permission = _blocking(AsyncAuth.revoke_permission)
    create_token = _blocking(AsyncAuth.create_token)
    import_token = _blocking(AsyncAuth.import_token)
    file_tokens = _blocking(AsyncAuth.file_tokens)
    revoke_token = _blocking(AsyncAuth.revoke_token)
    revoke_digest = _blocking(AsyncAuth.revoke_digest)
