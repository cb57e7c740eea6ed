"""The helpers that `test_teams_console` shares with other tests."""

from types import SimpleNamespace

import pytest

from replica.access.passwords import password_token
from replica.access.teams import team_prefix
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from tests.integration.access.support import add_team, add_user, console_client
from tests.support.nodes import nodes

ROOT, ANN, BOB = (password_token(name, "secret") for name in ("root", "ann", "bob"))


@pytest.fixture
async def site(tmp_path, monkeypatch):
    """Ann is in the team ``vision``, and bob in ``vision-2``."""
    root = tmp_path / "root"
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(root))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await cluster.ready()
        address = cluster.members[1][1]
        async with connect_async(address, timeout_s=60) as store:
            await add_user(store.auth, "root", "read", "none/")
            await add_team(store, "vision", "ann")
            await add_team(store, "vision-2", "bob")
            await store.auth.enable()
        async with (
            connect_async(address, token=ROOT, timeout_s=60) as admin,
            console_client(address, root, teams=True, base_path="/lab") as client,
        ):
            md = AsyncMetadata(admin, prefix=team_prefix("vision"))
            yield SimpleNamespace(address=address, admin=admin, md=md, client=client, root=root)


def bearer(token):
    return {"authorization": f"Bearer {token}"}
