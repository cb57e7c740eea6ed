"""What an administrator does about people of single sign-on, with the commands, a console and a real provider."""

import asyncio
import base64
import json
import shlex
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest
from click.testing import CliRunner

from replica.access.passwords import hash_token
from replica.backup.restore import restore_replica
from replica.client import InvalidArgument, Unauthenticated, connect_async
from replica.gateways.etcd import admission
from replica.kv import operations as kv
from replica.kv.auth.records import SYSTEM_PRINCIPAL, Token
from replica.rpc import Channel, RpcError, Status
from replica.wire.etcd import rpc_pb2 as pb
from synod.cli import main
from tests.integration.access.accounts import access_of, credential_of, text_of
from tests.integration.access.single_sign_on_support import secured, slow_machine  # noqa: F401 - a fixture
from tests.integration.access.support import console_client, post_form
from tests.support.etcd import StreamClient
from tests.support.etcd_auth import UsersClient
from tests.support.nodes import nodes
from tests.support.oidc import CLIENT_ID, CLIENT_SECRET, oidc_provider

pytestmark = pytest.mark.heavy

ADA = "sso:ada@example.org"
RULES = ["leads=vision:maintainer", "ml-{team}={team}:writer"]
KEY = b"teams/vision/key"


@pytest.fixture
def provider(tmp_path):
    with oidc_provider(tmp_path / "provider") as provider:
        provider.set_user("1", email="ada@example.org", groups=["leads", "ml-speech"])
        yield provider


class Site:
    """A cluster with the teams vision and speech, and the provider."""

    def __init__(self, cluster, provider, root_token, directory):
        self.cluster, self.provider, self.root_token, self.directory = cluster, provider, root_token, directory
        self.address = cluster.members[1][1]

    def connect(self, token):
        return connect_async(self.address, token=token, timeout_s=60)

    def console(self):
        oidc = {"issuer": self.provider.issuer, "client_id": CLIENT_ID, "client_secret": CLIENT_SECRET}
        settings = {f"oidc_{name}": value for name, value in oidc.items()}
        return console_client(self.address, self.directory, teams=True, oidc_ca_file=self.provider.ca_file, **settings)

    async def synod(self, line, status=0):
        environment = {"SYNOD_ENDPOINTS": self.address, "SYNOD_TOKEN": self.root_token}
        result = await asyncio.to_thread(
            CliRunner().invoke, main, [*shlex.split(line), "--timeout=60"], env=environment
        )
        assert result.exit_code == status, (result.output, result.exception)
        return result

    async def sign_in(self, browser, subject="1"):
        """Return why the sign-in failed, or an empty string."""
        page = await self.provider.sign_in(browser, subject)
        return "" if page.is_redirect else text_of(page, 'role="alert"')

    async def new_token(self, browser, subject="1", **fields):
        assert not await self.sign_in(browser, subject)
        return text_of(await post_form(browser, "/account/tokens", {"name": "laptop", **fields}), 'id="token"')


@asynccontextmanager
async def deployment(directory, provider):
    async with secured(directory / "cluster", provider, groups=RULES) as cluster:
        site = Site(cluster, provider, cluster.root_token, directory)
        await site.synod("team add vision speech")
        async with site.console() as site.browser:
            yield site


@pytest.fixture
async def site(tmp_path, provider):
    async with deployment(tmp_path, provider) as site:
        yield site


async def test_a_removal_from_a_team_lasts_whatever_the_groups_say(site, provider):
    token = await site.new_token(site.browser, role="vision-maintain")
    assert "whatever the groups say" in (await site.synod(f"team remove-member vision {ADA}")).stdout
    assert not await site.sign_in(site.browser)
    assert await access_of(site, token) == "none"
    assert f"vision\n  removed: {ADA}" in (await site.synod("team list")).stdout
    assert "restore-member" in (await site.synod(f"team add-member vision {ADA}", 5)).stderr
    await site.synod(f"team restore-member speech {ADA}", 5)
    await site.synod(f"team restore-member vision {ADA}")
    assert not await site.sign_in(site.browser)
    assert await access_of(site, token) == "maintain"

    await site.synod(f"user revoke-role {ADA} vision-maintain")
    assert not await site.sign_in(site.browser)
    assert await access_of(site, token) == "write"
    await site.synod(f"user restore-role {ADA} vision-maintain")
    await site.synod(f"user restore-role {ADA} vision-maintain", 5)

    await site.synod(f"team remove-member vision {ADA}")
    assert "can sign in again" in (await site.synod(f"user delete {ADA}")).stderr
    provider.set_user("1", email="ada@example.org", groups=["ml-vision"])
    assert "has removed vision-write" in await site.sign_in(site.browser)


async def test_a_day_without_the_groups_claim_suspends_tokens_and_listings_show_it(site, provider):
    token = await site.new_token(site.browser)
    provider.wrong_claims = provider.wrong_userinfo = {"groups": None}
    problem = await site.sign_in(site.browser)
    assert "no claim 'groups' in the ID token or in userinfo" in problem
    assert "are suspended" in problem
    async with site.connect(token) as store:
        with pytest.raises(Unauthenticated, match="is suspended"):
            await store.get(KEY)
    for command in ("user list", "team list"):
        assert f"{ADA} (suspended)" in (await site.synod(command)).stdout
    assert "state suspended" in (await site.synod("token --list")).stdout
    provider.wrong_userinfo = {}
    assert not await site.sign_in(site.browser)
    assert await access_of(site, token) == "write"
    assert "suspended" not in (await site.synod("user list")).stdout


async def test_listings_mark_expired_people_and_tokens(site):
    sign_in = kv.AddExternalLogin("a" * 64, 2, "idp", "2", "eve", ("vision-write",), 2, "id", 1, 1)
    await site.cluster.running[1].engine.access.cluster.apply(kv.OnBehalf(SYSTEM_PRINCIPAL, sign_in))
    async with site.connect(site.root_token) as store:
        await store.auth.create_token("eve's", user="sso:eve")
        await store.auth.import_token(Token("old", hash_token("old"), expires_at=1.0))
    users, teams, tokens = [
        {row["name"]: row for row in json.loads((await site.synod(f"{command} --json")).stdout)}
        for command in ("user list", "team list", "token --list")
    ]
    assert (users["sso:eve"]["state"], teams["vision"]["states"]) == ("expired", {"sso:eve": "expired"})
    assert [tokens[name].get("state") for name in ("eve's", "old", "root's")] == ["expired", "expired", None]


async def test_no_api_creates_a_local_user_with_a_name_of_single_sign_on(site):
    assert "from their groups" in (await site.synod(f"team add-member vision ken {ADA}", 5)).stderr
    assert "single sign-on" in (await site.synod(f"user add {ADA} --no-password", 2)).stderr
    async with site.connect(site.root_token) as store, Channel(site.address) as channel:
        with pytest.raises(InvalidArgument, match="single sign-on"):
            await store.execute(kv.AddUser(ADA))  # as a client of an earlier release sends it
        with pytest.raises(RpcError, match="single sign-on"):
            await UsersClient(channel, {"root": site.root_token})("root", "UserAdd", name=ADA, password="secret")
        assert {user.name for user in (await store.auth.describe()).users} == {"root", "ada"}


async def test_commands_name_the_namesakes_that_they_leave(site, provider, monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("replica.kv.batches._check_user_name", lambda _operation: None)
        await site.synod(f"user add {ADA} --no-password")
    assert "is a local user" in (await site.synod(f"team add-member vision {ADA}")).stderr
    assert f"{ADA} is a local user" in (await site.synod("user list")).stderr
    token = await site.new_token(site.browser)
    assert f"{ADA}~2 may be the same person" in (await site.synod(f"team remove-member vision {ADA}")).stderr
    assert f"{ADA}~2 may be the same person" in (await site.synod(f"user delete {ADA}")).stderr

    provider.set_user("2", email="Ada@example.org", email_verified=False, groups=["leads"], preferred_username="x")
    provider.wrong_claims = {"preferred_username": "ada@example.org"}
    assert not await site.sign_in(site.browser, "2")
    blocked = await site.synod("user block ada@example.org")
    assert blocked.stdout == f"blocked {ADA}~2 (1 at {provider.issuer}; ada@example.org)\n"
    assert f"{ADA} may be the same person, and is not blocked" in blocked.stderr
    assert await access_of(site, token) == "invalid"
    assert f"verified no address for {ADA}" in (await site.synod("user block typo@example.org", 1)).stderr
    assert "local user" in (await site.synod("user block ada", 5)).stderr


async def test_a_block_by_address_refuses_a_person_whose_provider_marks_it_unverified(site, provider):
    assert "no user has the address" in (await site.synod("user block typo@example.org")).stderr
    provider.set_user("2", email="Jo@example.org", email_verified=False, groups=["leads"], preferred_username="jdoe")
    token = await site.new_token(site.browser, "2")
    assert "sso:jdoe" in (await site.synod("user block jo@example.org", 1)).stderr
    assert "blocked" in await site.sign_in(site.browser, "2")
    assert await access_of(site, token) == "invalid"
    await site.synod("user unblock jo@example.org")
    assert not await site.sign_in(site.browser, "2")


async def test_a_block_names_the_local_user_that_it_leaves_and_a_deletion_says_how_to_block(site, provider):
    await site.synod("user add ada@example.org --no-password")
    assert not await site.sign_in(site.browser)
    assert "the local user ada@example.org may be the same person" in (await site.synod(f"user block {ADA}")).stderr

    provider.set_user("2", groups=["leads"])
    assert not await site.sign_in(site.browser, "2")
    assert "only after its next sign-in" in (await site.synod("user delete sso:2")).stderr
    provider.set_user("3", email="ken@example.org", groups=["leads"])
    assert not await site.sign_in(site.browser, "3")
    assert "`synod user block ken@example.org`" in (await site.synod("user delete sso:ken@example.org")).stderr


async def accepting_apis(site, browser, token):
    """Return the APIs that accept a token. Any other must have refused it as unauthenticated."""
    bearer, accepted = {"authorization": f"Bearer {token}"}, {}
    accepted["native"] = await access_of(site, token) != "invalid"
    async with Channel(site.address) as channel, httpx.AsyncClient(trust_env=False, timeout=60) as http:
        calls = {
            "admin": StreamClient(channel, "/synod.v1.Admin/Status", pb.StatusRequest, metadata=tuple(bearer.items())),
            "etcd": UsersClient(channel, {"ada": token}).stream("ada", "Range", pb.RangeRequest(key=KEY)),
        }
        calls["admin"].send(pb.StatusRequest())
        for name, call in calls.items():
            answer = await call.next()
            assert answer == Status.UNAUTHENTICATED or not isinstance(answer, Status), (name, answer)
            accepted[name] = not isinstance(answer, Status)
            call.cancel()
        responses = {
            "etcd over HTTP": await http.post(
                f"http://{site.address}/v3/kv/range",
                json={"key": base64.b64encode(KEY).decode()},
                headers={"authorization": token},
            ),
            "pages": await browser.get("/t/vision/runs", headers=bearer),
            "MLflow": await browser.get("/t/vision/api/2.0/mlflow/experiments/search?max_results=1", headers=bearer),
        }
    assert {response.status_code for response in responses.values()} <= {200, 401}
    accepted |= {name: response.status_code != 401 for name, response in responses.items()}
    return {name for name, is_accepted in accepted.items() if is_accepted}


async def test_a_blocked_person_is_out_on_every_api_also_after_a_restore(tmp_path, provider, monkeypatch):
    monkeypatch.setattr(admission, "TOKEN_CHECK_INTERVAL_S", 0.02)
    provider.set_user("second account", email="Ada@Example.org", groups=["ml-vision"])
    provider.set_user("third account", email="ada@example.org", groups=["ml-vision"])
    provider.set_user("colleague", email="ken@example.org", groups=["ml-vision"])
    async with deployment(tmp_path, provider) as site, AsyncExitStack() as stack:
        browser, program = site.browser, await stack.enter_async_context(site.console())
        kens = await site.new_token(browser, "colleague")
        tokens = [await site.new_token(browser, "second account"), await site.new_token(browser)]
        tokens.append(credential_of(browser))
        async with site.connect(site.root_token) as root, site.connect(tokens[1]) as store:
            tokens += [await root.auth.create_token("gift", user=ADA), await store.auth.create_own_token("child")]
        for token in tokens:
            assert len(await accepting_apis(site, program, token)) == 6

        store = await stack.enter_async_context(site.connect(tokens[0]))
        watch = await stack.enter_async_context(store.watch(KEY, revision=(await store.put(KEY, "")).revision))
        await anext(watch)
        etcd = UsersClient(await stack.enter_async_context(Channel(site.address)), {"ada": tokens[2]})
        stream = etcd.stream("ada", "Watch", pb.WatchRequest(create_request={"key": KEY}))
        assert not (await stream.next()).canceled

        assert (await site.synod(f"user block {ADA}")).stdout.count("blocked sso:") == 2
        with pytest.raises(Unauthenticated):
            await anext(watch)
        response = await stream.next()
        assert response == Status.UNAUTHENTICATED or response.canceled
        assert (await browser.get("/t/vision/runs")).status_code == 401
        assert f"{ADA} (blocked): no roles" in (await site.synod("user list")).stdout
        await assert_out(site, program, tokens, kens)
        await site.synod(f"user delete {ADA}")
        await site.synod(f"backup {tmp_path / 'later'}")
        settings = site.cluster.settings

    async with nodes(tmp_path / "restored", 1, **settings) as cluster:
        cluster.settings["cluster"] = restore_replica(tmp_path / "later", cluster.config(1)).config.cluster
        await cluster.start()
        await cluster.ready()
        site = Site(cluster, provider, site.root_token, tmp_path)
        async with site.console() as program:
            await assert_out(site, program, tokens, kens)
            await site.synod(f"user unblock {ADA}")
            await site.synod(f"user unblock {ADA}", 5)
            assert [await site.sign_in(program, each) for each in ("1", "second account")] == ["", ""]
        assert {await access_of(site, token) for token in tokens} == {"invalid"}


async def assert_out(site, console, tokens, colleagues_token):
    for token in tokens:
        assert await accepting_apis(site, console, token) == set()
    assert len(await accepting_apis(site, console, colleagues_token)) == 6
    for subject in ("1", "second account", "third account"):
        assert "has blocked" in await site.sign_in(console, subject)
