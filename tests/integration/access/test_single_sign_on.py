"""The replicas' side of single sign-on, against a provider that others wrote."""

import asyncio
import base64
import json
import threading
import time

import pytest
from joserfc import jwk, jwt

from replica.client import InvalidArgument, PermissionDenied, Unauthenticated, Unavailable
from replica.gateways.etcd import admission
from replica.node.clients import id_tokens, single_sign_on
from replica.node.clients.oidc_claims import read_groups
from replica.node.config.fields import OidcConfig
from replica.rpc import Channel, Status
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.access.single_sign_on_support import secured, settings_of, sign_in, slow_machine
from tests.integration.node.clients.auth_support import synod
from tests.integration.node.security_support import client
from tests.support.etcd_auth import UsersClient
from tests.support.nodes import eventually, state_of
from tests.support.oidc import CLIENT_ID, oidc_provider

__all__ = ["slow_machine"]

pytestmark = pytest.mark.heavy


@pytest.fixture(scope="module")
def running_provider(tmp_path_factory):
    with oidc_provider(tmp_path_factory.mktemp("provider")) as provider:
        yield provider


@pytest.fixture
def provider(running_provider):
    provider = running_provider
    provider.wrong_claims, provider.metadata, provider.wrong_signature, provider.is_down = {}, {}, False, False
    provider.wrong_userinfo, provider.signs_userinfo, provider.failing_paths = {}, False, set()
    provider.set_user("1", email="eve@example.org", groups=["staff", "root", "cn=vision,ou=leads"])
    provider.requests.clear()
    return provider


def verifier_of(provider, clock=time.monotonic, **changes):
    return id_tokens.IdTokenVerifier(OidcConfig(**settings_of(provider) | changes), clock)


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"iss": "https://127.0.0.1/other"}, "iss"),
        ({"aud": "other"}, "aud"),
        ({"aud": ["other", CLIENT_ID]}, "azp"),
        ({"azp": "other"}, "azp"),
        ({"nonce": "other"}, "nonce"),
        ({"nonce": None}, "nonce"),
        ({"sub": None}, "sub"),
        ({"exp": None}, "exp"),
        ({"exp": 1}, "expired"),
        ({"iat": 1}, "ago"),
        ({"iat": 1 << 35}, "future"),
    ],
)
def test_wrong_claims_are_refused(provider, claims, reason):
    provider.wrong_claims = claims
    with pytest.raises(Unauthenticated, match=reason):
        verifier_of(provider).verify(provider.id_token("1"), "nonce")


def test_wrong_signatures_and_algorithms_are_refused_with_few_fetches(provider):
    verifier, valid = verifier_of(provider, lambda: 0.0), provider.id_token("1")
    claims = verifier.verify(valid, "nonce")
    headers = [{"alg": "none"}, {"alg": "ES256"}, {"alg": []}, ["alg"], {"alg": "RS256", "kid": "other"}]
    encoded = (base64.urlsafe_b64encode(json.dumps(header).encode()).decode().rstrip("=") for header in headers)
    provider.wrong_signature = True
    for token in (
        *(f"{header}.{valid.split('.')[1]}." for header in encoded),
        jwt.encode({"alg": "HS256"}, claims, jwk.OctKey.import_key("s" * 32)),
        *[provider.id_token("1")] * 10,
        *("", "a.b.c"),
    ):
        with pytest.raises(Unauthenticated):
            verifier.verify(token, "nonce")
    assert provider.requests.count("/jwks") == id_tokens.FETCHES_MAX


def test_a_new_key_works_at_once_and_a_withdrawn_one_ends(provider):
    now = 0.0
    busy, idle, old = verifier_of(provider), verifier_of(provider, lambda: now), provider.id_token("1")
    for verifier in (busy, idle, idle):
        verifier.verify(old, "nonce")
    assert provider.requests.count("/jwks") == 2
    provider.rotate_key()
    assert busy.verify(provider.id_token("1"), "nonce")["sub"] == "1"
    now = id_tokens.KEYS_TTL_S
    for verifier in (busy, idle):
        with pytest.raises(Unauthenticated):
            verifier.verify(old, "nonce")


@pytest.mark.parametrize("header", [{}, {"kid": "unpublished"}])
def test_any_published_signing_key_works_whatever_else_the_set_has(provider, monkeypatch, header):
    verifier = verifier_of(provider)
    claims = verifier.verify(provider.id_token("1"), "nonce") | {"aud": ["account", CLIENT_ID], "azp": CLIENT_ID}
    previous, current, encrypting = (jwk.ECKey.generate_key() for _ in range(3))
    unusable = [previous.as_dict() | {"crv": "BP-256"}, encrypting.as_dict(use="enc")] if header else []
    keys = [*unusable, jwk.OKPKey.generate_key().as_dict(), previous.as_dict(), current.as_dict()]
    fetch = verifier._fetch_json
    monkeypatch.setattr(verifier, "_fetch_json", lambda url: fetch(url) | {"keys": keys})
    assert verifier.verify(jwt.encode({"alg": "ES256", **header}, claims, current), "nonce") == claims
    with pytest.raises(Unauthenticated):
        verifier.verify(jwt.encode({"alg": "ES256", **header}, claims, encrypting), "nonce")


def test_keys_come_only_from_the_verified_provider(provider):
    token = provider.id_token("1")
    with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        verifier_of(provider, authority="").verify(token, "nonce")
    for metadata in ({"issuer": f"{provider.issuer}/other"}, {"jwks_uri": "keys.json"}):
        provider.metadata = metadata
        with pytest.raises(Unavailable, match=r"calls itself|does not use HTTPS"):
            verifier_of(provider).verify(token, "nonce")


async def test_a_person_signs_in_at_a_follower_and_creates_tokens_that_outlive_the_login(tmp_path, provider):
    async with secured(tmp_path, provider, 3) as cluster:
        async with client(cluster, token=cluster.root_token) as store:
            await store.auth.add_role("vision-write")
            await store.auth.grant_permission("vision-write", "readwrite", prefix="teams/vision/")
            await store.auth.add_role("vision-maintain", explicit=True)
            await store.auth.grant_permission("vision-maintain", "readwrite", "pin")
        id_token = provider.id_token("1")
        async with client(cluster, token=await sign_in(cluster, id_token)) as store:
            account = await store.auth.account()
            assert (account.user, account.issuer) == ("sso:eve@example.org", provider.issuer)
            assert account.roles == ("app", "vision-maintain", "vision-write")
            job = await store.auth.create_own_token("job")
            release = await store.auth.create_own_token("release", roles=account.explicit_roles)
            await store.auth.logout()
            with pytest.raises(Unauthenticated):
                await store.get("app/key")
        with pytest.raises(Unauthenticated, match="used already"):
            await sign_in(cluster, id_token)

        await (await cluster.leader()).snapshots.take()
        await cluster.stop()
        provider.requests.clear()
        await cluster.start()
        await cluster.ready()
        async with client(cluster, token=job) as writer, client(cluster, token=release) as maintainer:
            await asyncio.gather(writer.put("app/key", ""), maintainer.put("pin", ""))
            with pytest.raises(PermissionDenied):
                await writer.put("pin", "")
            assert not provider.requests
            provider.set_user("1", groups="former staff")
            with pytest.raises(PermissionDenied, match="in no group"):
                await sign_in(cluster, provider.id_token("1"))
            with pytest.raises(Unauthenticated):
                await writer.get("app/key")
        replicas = cluster.running.values()
        await eventually(lambda: len({state_of(node).auth.canonical() for node in replicas}) == 1, "equal states")
        assert f"1 at {provider.issuer}" in await synod(cluster.members[1][1], "user list", token=cluster.root_token)


async def test_a_wildcard_gives_only_the_roles_of_teams(tmp_path, provider):
    async with secured(tmp_path, provider) as cluster:
        async with client(cluster, token=cluster.root_token) as store:
            for role, prefix in {"kube-write": "/", "vision-write": "teams/vision/", "vision-maintain": "/"}.items():
                await store.auth.add_role(role)
                await store.auth.grant_permission(role, "readwrite", prefix=prefix)
        provider.set_user("1", groups=["cn=kube,ou=leads", "cn=vision,ou=leads"])
        async with client(cluster, token=await sign_in(cluster, provider.id_token("1"))) as store:
            assert (await store.auth.account()).roles == ("vision-write",)


async def test_an_unverified_address_gives_no_role(tmp_path, provider):
    async with secured(tmp_path, provider, groups=["eve@example.org=app"], groups_claim="email") as cluster:
        await sign_in(cluster, provider.id_token("1"))
        provider.wrong_claims = {"sub": "2", "email_verified": False}
        with pytest.raises(PermissionDenied):
            await sign_in(cluster, provider.id_token("1"))


async def test_groups_that_do_not_fit_into_the_id_token_end_no_token(tmp_path, provider):
    async with secured(tmp_path, provider) as cluster:
        async with client(cluster, token=await sign_in(cluster, provider.id_token("1"))) as store:
            provider.wrong_claims = {"groups": None, "_claim_names": {"groups": "src1"}}
            with pytest.raises(PermissionDenied) as refused:
                await sign_in(cluster, provider.id_token("1"))
            await store.put("app/key", "")
        assert "too many" in refused.value.reason


async def test_expiry_ends_tokens_and_the_watches_of_both_apis(tmp_path, provider, monkeypatch):
    monkeypatch.setattr(admission, "TOKEN_CHECK_INTERVAL_S", 0.02)
    async with secured(tmp_path, provider) as cluster, Channel(cluster.members[1][1]) as channel:
        login = await sign_in(cluster, provider.id_token("1"))
        async with client(cluster, token=login) as store:
            job, account = await store.auth.create_own_token("job"), await store.auth.account()
        etcd = UsersClient(channel, {"login": login, "job": job})
        streams = [
            etcd.stream(name, "Watch", pb.WatchRequest(create_request={"key": b"app/x"})) for name in etcd.tokens
        ]
        assert [(await stream.next()).canceled for stream in streams] == [False, False]
        async with client(cluster, token=job) as store:
            written = await store.put("app/key", "")
            async with store.watch(prefix="app/", revision=written.revision) as watch:
                await anext(watch)
                cluster.running[1].engine.access._wall = lambda: account.expires_at
                with pytest.raises(Unauthenticated, match="have expired: sign in again"):
                    await anext(watch)
        for stream in streams:
            response = await stream.next()
            assert response == Status.UNAUTHENTICATED or response.canceled
        async with client(cluster, token=cluster.local_token) as store:
            await store.put("app/key", "")


async def test_a_provider_that_hangs_or_fails_delays_only_sign_ins(tmp_path, provider, monkeypatch):
    fetch, fetching, resumed = id_tokens.IdTokenVerifier._fetch_json, threading.Event(), threading.Event()

    def hang(verifier, url):
        fetching.set()
        resumed.wait(60)
        return fetch(verifier, url)

    monkeypatch.setattr(id_tokens.IdTokenVerifier, "_fetch_json", hang)
    monkeypatch.setattr(single_sign_on, "WAITING_MAX", 1)
    async with secured(tmp_path, provider) as cluster, client(cluster, token=cluster.local_token) as store:
        id_token, provider.is_down = provider.id_token("1"), True
        first = asyncio.create_task(sign_in(cluster, id_token))
        await eventually(fetching.is_set, "the fetch")
        await store.put("app/key", "")
        with pytest.raises(Unavailable, match="are waiting"):
            await sign_in(cluster, id_token)
        resumed.set()
        with pytest.raises(Unavailable, match="status 503"):
            await first
        provider.is_down = False
        await sign_in(cluster, id_token)


async def sign_in_with_both(cluster, provider, subject="1"):
    tokens = provider.tokens(subject)
    return await sign_in(cluster, tokens["id_token"], tokens["access_token"])


async def test_userinfo_is_asked_only_if_the_id_token_lacks_the_groups(tmp_path, provider):
    async with secured(tmp_path, provider) as cluster:
        await sign_in_with_both(cluster, provider)
        assert "/userinfo" not in provider.requests
        provider.wrong_claims = {"groups": None, "email": None}
        for subject, provider.signs_userinfo in (("json", False), ("jwt", True)):
            provider.set_user(subject, email=f"{subject}@example.org", groups=[{"id": 7, "name": "staff"}])
            async with client(cluster, token=await sign_in_with_both(cluster, provider, subject)) as store:
                account = await store.auth.account()
            assert (account.user, account.roles) == (f"sso:{subject}@example.org", ("app",))


async def test_userinfo_that_fails_or_is_about_another_person_changes_nothing(tmp_path, provider):
    async with secured(tmp_path, provider) as cluster:
        provider.wrong_claims = {"groups": None}  # so the groups come from userinfo, and its denial is an outage
        await sign_in_with_both(cluster, provider)
        before = state_of(cluster.running[1]).auth.canonical()
        provider.set_user("2", groups=["staff"])
        others = provider.tokens("2")["access_token"]

        provider.wrong_claims = {"groups": None}
        with pytest.raises(Unauthenticated, match="not issued with this ID token"):
            await sign_in(cluster, provider.id_token("1"), others)
        provider.wrong_claims = {"groups": None, "at_hash": None}
        with pytest.raises(Unauthenticated, match="not about the ID token's subject"):
            await sign_in(cluster, provider.id_token("1"), others)
        with pytest.raises(Unavailable, match="status 40"):
            await sign_in(cluster, provider.id_token("1"), "unknown")
        with pytest.raises(InvalidArgument, match="printable"):
            await sign_in(cluster, provider.id_token("1"), "two\nlines")
        provider.wrong_userinfo = {"groups": [{"id": "7", "path": "/staff"}]}
        with pytest.raises(PermissionDenied, match=r"groups_field to one of \['id', 'path'\]"):
            await sign_in_with_both(cluster, provider)
        provider.failing_paths = {"/userinfo"}
        with pytest.raises(Unavailable, match=r"userinfo cannot be fetched .*status 503"):
            await sign_in_with_both(cluster, provider)
        assert state_of(cluster.running[1]).auth.canonical() == before


@pytest.mark.parametrize("status", [401, 403])
async def test_denied_userinfo_suspends_unless_the_groups_last_came_from_it(tmp_path, provider, monkeypatch, status):
    monkeypatch.setattr(provider, "failure_status", status)
    async with secured(tmp_path, provider) as cluster:
        auth = state_of(cluster.running[1]).auth
        for claims, error, state in (({"groups": None}, Unavailable, "active"), ({}, PermissionDenied, "suspended")):
            provider.wrong_claims, provider.failing_paths = claims, set()
            await sign_in_with_both(cluster, provider)
            provider.wrong_claims, provider.failing_paths = {"groups": None}, {"/userinfo"}
            with pytest.raises(error, match="userinfo"):
                await sign_in_with_both(cluster, provider)
            assert list(map(auth.state_of, auth.external_users)) == [state]


def test_signed_userinfo_of_another_issuer_or_for_another_client_is_refused(provider):
    verifier, tokens = verifier_of(provider), provider.tokens("1")
    claims, provider.signs_userinfo = verifier.verify(tokens["id_token"], "nonce"), True
    right = {"iss": claims["iss"], "aud": claims["aud"]}
    provider.wrong_userinfo = right
    assert verifier.fetch_userinfo(claims, tokens["access_token"])["sub"] == "1"
    for wrong in ({"iss": "https://other.example.org"}, {"aud": "other"}, {"aud": ["other"]}):
        provider.wrong_userinfo = right | wrong
        with pytest.raises(Unauthenticated, match="another issuer, or for another client"):
            verifier.fetch_userinfo(claims, tokens["access_token"])


def test_an_access_token_is_sent_only_over_https(provider):
    provider.metadata, verifier = {"userinfo_endpoint": "ftp://127.0.0.1/userinfo"}, verifier_of(provider)
    tokens = provider.tokens("1")
    with pytest.raises(Unavailable, match="does not use HTTPS"):
        verifier.fetch_userinfo(verifier.verify(tokens["id_token"], "nonce"), tokens["access_token"])


async def test_sign_ins_wait_for_userinfo_side_by_side(tmp_path, provider, monkeypatch):
    fetch, barrier = id_tokens.IdTokenVerifier.fetch_userinfo, threading.Barrier(3, timeout=60)

    def fetch_together(*arguments):
        barrier.wait()
        return fetch(*arguments)

    monkeypatch.setattr(id_tokens.IdTokenVerifier, "fetch_userinfo", fetch_together)
    provider.wrong_claims = {"groups": None}
    for subject in "abc":
        provider.set_user(subject, groups=["staff"])
    async with secured(tmp_path, provider) as cluster:
        assert all(await asyncio.gather(*(sign_in_with_both(cluster, provider, subject) for subject in "abc")))


@pytest.mark.parametrize(
    ("claim", "groups"),
    [
        (None, None),
        ([], []),
        ("staff", ["staff"]),
        (["staff", None, 7, True], ["staff", "7"]),
        ([{"name": "staff", "id": "1"}, {"id": "2"}], ["staff"]),
        ({"name": "staff"}, ["staff"]),
        ({"staff": {"1": "example.org"}}, ["staff"]),
    ],
)
def test_groups_are_read_in_the_forms_that_providers_use(claim, groups):
    assert read_groups({"groups": claim}, "groups", "name") == groups


@pytest.mark.parametrize("claim", [True, [["staff"]], [{"id": "1"}], {"staff": False}])
def test_groups_in_another_form_are_not_taken_for_none(claim):
    with pytest.raises(PermissionDenied, match="Nothing was changed"):
        read_groups({"groups": claim}, "groups", "name")
