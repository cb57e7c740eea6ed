"""Authorizes a gateway's requests with the replica's access control, and reports denials as client errors.

The applied auth state may lag behind the cluster's. So a write carries its caller and is authorized when it is applied
(`Authorizer.on_behalf`), a linearizable read is checked after its read barrier (`Authorizer.check`), and nothing else
is denied before the replica has tried to catch up (`Authorizer.precheck`). A grant of None is an anonymous caller.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from replica.client.errors import PermissionDenied, SynodError, Unauthenticated, Unavailable, with_reason_code
from replica.kv.auth.rights import denial
from replica.kv.operations import Get
from replica.node.clients.access import AccessDenied, Grant, Role
from replica.node.clients.access_control import AccessControl

from .interruptions import Interruptions


def to_client_error(denied: AccessDenied) -> SynodError:
    """Return the error that the same denial gives when a command is applied."""
    return with_reason_code((PermissionDenied if denied.known else Unauthenticated)(str(denied)), denied.reason_code)


class Authorizer:
    """The permission checks of one gateway. They raise `Unauthenticated` or `PermissionDenied`, and audit it."""

    def __init__(self, access: AccessControl, interruptions: Interruptions) -> None:
        self._access = access
        self._interruptions = interruptions

    def on_behalf(self, grant: Grant | None, operation: Any) -> Any:
        """Return a write in the form in which it is authorized as the caller's."""
        try:
            return self._access.on_behalf(grant, operation)
        except AccessDenied as denied:
            raise to_client_error(denied) from None

    def check(self, grant: Grant | None, operations: Iterable[Any] = ()) -> None:
        """Authorize operations by the applied state."""
        try:
            self._access.check(grant, operations)
        except AccessDenied as denied:
            raise to_client_error(denied) from None

    def check_get(self, grant: Grant | None, key: bytes) -> None:
        """Like `check` for a read of one key, without building the operation."""
        current = grant if grant is not None and self._access.is_current(grant) else self.refresh(grant)
        if current is not None and not current.rights.readable.contains(key):
            self.check(current, [Get(key)])

    async def precheck(self, grant: Grant | None, operations: Sequence[Any]) -> None:
        """Authorize operations without a read barrier. This may pass just after a revocation, and ignores leases."""
        self.check_contact()
        with suppress(AccessDenied):
            current = self._access.refresh(grant)
            if current is None or not any(denial(current.rights, operation, None) for operation in operations):
                return
        async with self._interruptions.scope():
            await self._access.try_catch_up()
        self.check(grant, operations)

    def check_contact(self) -> None:
        """Raise `Unavailable` if the replica has been cut off for so long that it may have missed a revocation."""
        if self._access.cut_off:
            raise Unavailable(self._access.cut_off_reason)

    def refresh(self, grant: Grant | None) -> Grant | None:
        """Return the caller's grant as of the applied state."""
        try:
            return self._access.refresh(grant)
        except AccessDenied as denied:
            self._access.audit(grant, denied, "Authenticate")
            raise to_client_error(denied) from None

    def check_admin(self, grant: Grant | None, action: str) -> None:
        """Require an administrator, by the applied state."""
        if (current := self.refresh(grant)) is not None:
            try:
                current.allow(Role.ADMIN, action)
            except AccessDenied as denied:
                self._access.audit(current, denied, action)
                raise to_client_error(denied) from None

    async def require_admin(self, grant: Grant | None, action: str) -> None:
        """Require an administrator for an action on this replica. Without a quorum, the applied state decides."""
        await self._access.try_catch_up()
        self.check_admin(grant, action)

    def outlive_login(self, grant: Grant | None) -> Grant | None:
        """Bind a long-running call to the password behind its login token: etcd's clients expect it not to expire."""
        if grant is None:
            return None
        try:
            return self._access.outlive_login(grant)
        except AccessDenied as denied:
            raise to_client_error(denied) from None
