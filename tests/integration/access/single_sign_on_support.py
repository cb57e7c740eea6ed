"""The helpers that `test_single_sign_on` shares with other tests."""

import json
from contextlib import asynccontextmanager

import pytest

from replica.client import Unsupported, connect_async
from replica.node.availability import Condition
from replica.node.clients import id_tokens
from tests.integration.node.clients.auth_support import secure
from tests.support.nodes import eventually, nodes
from tests.support.oidc import CLIENT_ID

RULES = ["staff=app", "cn={team},ou=leads={team}:maintainer"]


def settings_of(provider):
    return {"issuer": provider.issuer, "client_id": CLIENT_ID, "authority": provider.ca_file}


@pytest.fixture(autouse=True)
def slow_machine(monkeypatch):
    monkeypatch.setattr(id_tokens, "FETCH_TIMEOUT_S", 60.0)
    monkeypatch.setattr("replica.node.cluster.auth_client.CATCH_UP_TIMEOUT_S", 60.0)
    monkeypatch.setattr("replica.node.cluster.auth_client.WRITE_TIMEOUT_S", 60.0)


@asynccontextmanager
async def secured(tmp_path, provider, count=1, groups=RULES, **oidc):
    settings = {f"security__oidc__{name}": value for name, value in (settings_of(provider) | oidc).items()}
    async with nodes(
        tmp_path, count, etcd__enabled=True, security__oidc__groups=json.dumps(groups), **settings
    ) as cluster:
        await cluster.start()
        await cluster.ready()
        with pytest.raises(Unsupported, match=r"synod auth enable|feature level"):
            await sign_in(cluster, "unused")
        cluster.root_token, cluster.local_token = await secure(cluster)
        yield cluster


async def sign_in(cluster, id_token, access_token=""):
    node = min(cluster.running.values(), key=lambda node: node.engine.is_leader())
    await eventually(lambda: Condition.ISOLATED not in node.engine.availability, "contact")
    async with connect_async(f"127.0.0.1:{node.client_port}", timeout_s=60) as store:
        return await store.auth.login_oidc(id_token, nonce="nonce", access_token=access_token)
