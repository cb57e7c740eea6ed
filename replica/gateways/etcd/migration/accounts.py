"""Copies etcd's users and roles into Synod, before the keys. An interrupted copy resumes.

Passwords stay behind: a running etcd does not reveal their hashes, and Synod does not verify bcrypt.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from replica.client import Unsupported
from replica.gateways.etcd.permissions import from_etcd_permission
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.auth.records import ROOT, AuthRecords, Permission, Role
from replica.wire.etcd import auth_pb2

from .model import Accounts, MigrationError, Problems, Report
from .synod import Synod


def to_role(name: str, messages: Iterable[auth_pb2.Permission]) -> Role:
    """Convert a role of etcd, which may list a range twice, or one that holds no key, without changing its rights."""
    by_range: dict[tuple[bytes, bytes], Permission] = {}
    for permission in filter(None, map(from_etcd_permission, messages)):
        first, last = permission.interval
        first = first or b"\x00"  # earlier releases of etcd stored the empty prefix so
        if last and last <= first:
            continue
        earlier = by_range.get((first, permission.end), permission)
        access = permission.access if earlier.access == permission.access else "readwrite"
        by_range[first, permission.end] = Permission(access, first, permission.end)
    return Role(name, tuple(by_range.values()))


async def copy_accounts(target: Synod, report: Report, *, dry_run: bool) -> None:
    """Check and write the report's accounts, and note the outcome in it. Raises `MigrationError`."""
    if report.accounts.problem:
        raise MigrationError(
            f"nothing was changed, because the users and roles cannot be listed: {report.accounts.problem}. "
            "Give the credentials of root, or use --skip-users"
        )
    source = report.accounts.records
    if not (source.users or source.roles):
        return
    try:
        existing = await target.auth_records()
    except Unsupported as error:
        report.warnings.append(f"the store cannot hold users and roles: {error.reason}")
        return
    operations = list(_missing(source, existing))
    _check(source, existing, operations)
    if not dry_run:
        for operation in operations:
            await target.change_auth(operation)
    report.accounts_copied = True
    report.passwords_to_set = _without_password(report.accounts, existing)


def _missing(source: AuthRecords, existing: AuthRecords) -> Iterator[kv.AuthOperation]:
    """Yield the operations that add what the target lacks."""
    permissions = {role.name: set(role.permissions) for role in existing.roles}
    for role in source.roles:
        if role.name not in permissions:
            yield kv.AddRole(role.name)
        granted = permissions.get(role.name, ())
        yield from (kv.GrantPermission(role.name, wanted) for wanted in role.permissions if wanted not in granted)
    held, defined = {user.name: user.roles for user in existing.users}, {ROOT, *(role.name for role in source.roles)}
    for user in source.users:
        if user.name not in held:
            yield kv.AddUser(user.name, "")
        for name in sorted(defined.intersection(user.roles).difference(held.get(user.name, ()))):
            yield kv.GrantRole(user.name, name)


def _check(source: AuthRecords, existing: AuthRecords, operations: list[kv.AuthOperation]) -> None:
    """Refuse to merge with a user or role that has other rights, because that would widen them."""
    problems = Problems()
    permissions = {role.name: set(role.permissions) for role in source.roles}
    for role in existing.roles:
        if role.name in permissions and not permissions[role.name].issuperset(role.permissions):
            problems.add(f"the role {role.name!r} exists here with other permissions")
    held = {user.name: set(user.roles) for user in source.users}
    for user in existing.users:
        if user.name in held and not held[user.name].issuperset(user.roles):
            problems.add(f"the user {user.name!r} exists here with other roles")
    for operation in operations:
        try:
            batches.check_operation(operation)
        except batches.MalformedOperation as error:
            problems.add(f"{operation!r:.200}: {error}")
    problems.raise_any("nothing was changed, because users or roles cannot be copied; change them, or use --skip-users")


def _without_password(accounts: Accounts, existing: AuthRecords) -> tuple[str, ...]:
    exempt = {*accounts.passwordless, *(user.name for user in existing.users if user.password_revision)}
    return tuple(name for name in accounts.users if name not in exempt)
