"""The rules of etcd 3.5.30 for renewing and listing leases, in both APIs."""

import pytest

from replica.client import PermissionDenied
from replica.kv import operations as kv
from replica.kv.auth import rights
from replica.rpc import Channel, Status
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.node.clients.auth_support import secure, single, synod
from tests.integration.node.security_support import client
from tests.support.etcd_auth import UsersClient

pytestmark = pytest.mark.heavy


async def allowed(request):
    try:
        await request
    except PermissionDenied:
        return False
    return True


async def test_strict_leases_need_the_rights_to_their_keys(tmp_path, monkeypatch):
    async def may(token):
        """Return whether a token may renew the leases 1, 2 and 3, and list the leases."""
        etcd = UsersClient(channel, {"user": token})
        renewals = [await etcd.outcome("user", pb.LeaseKeepAliveRequest(ID=lease)) for lease in (1, 2, 3)]
        outcomes = [outcome != Status.PERMISSION_DENIED for outcome in renewals]
        lists = "permission denied" not in str(await etcd.outcome("user", pb.LeaseLeasesRequest()))
        async with client(cluster, token=token) as store:
            assert [await allowed(store.execute(kv.KeepAlive(lease))) for lease in (1, 2, 3)] == outcomes
            for consistency in ("linearizable", "log"):
                assert await allowed(store.read(kv.ListLeases(), consistency=consistency)) == lists
            assert await allowed(store.execute(kv.ListLeases())) == lists
        return [*outcomes, lists]

    async with single(tmp_path, etcd__enabled=True) as (cluster, _), Channel(at := cluster.members[1][1]) as channel:
        root, ada = await secure(cluster)
        async with client(cluster, token=root) as operator:
            await operator.auth.add_user("guest")
            guest = await operator.auth.create_token("guest", user="guest")
            for lease in (1, 2, 3):
                await operator.execute(kv.GrantLease(600_000, lease))
            for key, lease in ((b"app/1", 1), (b"app/2", 2), (b"other", 2)):
                await operator.execute(kv.Put(key, b"", lease=lease))
            assert await may(guest) == [True] * 4
            assert await synod(at, "auth strict-leases on", token=root) == "strict leases are on"
            assert await may(guest) == [False, False, True, False]
            assert await may(ada) == [True, False, True, False]
            await operator.auth.grant_permission("app", "read", "other")
            assert await may(ada) == [True, False, True, True]
            monkeypatch.setattr(rights, "CHECKED_LEASES_MAX", 2)
            assert (await may(ada), await may(root)) == ([True, False, True, False], [True] * 4)
            await operator.auth.set_strict_leases(False)
            assert await may(guest) == [True] * 4
