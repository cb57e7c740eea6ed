"""Every RPC and route against every kind of credential. The routers list them, so each new one needs a rule."""

import asyncio
import random
import ssl
from contextlib import aclosing, suppress
from types import SimpleNamespace
from typing import get_args

import httpx
import pytest
from google.protobuf.empty_pb2 import Empty
from google.protobuf.json_format import MessageToDict

from deploy.security.certificates import CertificateAuthority
from replica.access.passwords import hash_token, password_token
from replica.access.teams import member_roles, protected_keys, team_prefix
from replica.client import LeaseExists, PermissionDenied, SynodError, Unauthenticated, Unavailable, connect_async
from replica.kv import operations as kv
from replica.kv.auth.records import SYSTEM_PRINCIPAL, Token
from replica.node.availability import Condition
from replica.rpc import Channel, Status, TlsFiles
from replica.rpc.tls import Contexts
from replica.wire.typed import StatusReply
from synod.console import Settings, create_app
from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.tree import RunTrees
from synod.console.mlflow.api import MlflowApi
from synod.console.stores import live_updates
from synod.metadata import AsyncMetadata
from synod.metadata.model import FILE_TYPE
from tests.integration.access import rules
from tests.integration.access.support import (
    add_team,
    add_user,
    authorization,
    console_client,
    post_form,
    sign_in_fields,
    stand_in_ui,
)
from tests.support import webhooks
from tests.support.etcd import StreamClient
from tests.support.etcd_auth import UsersClient, path_of, request_of
from tests.support.mlflow_routes import SAMPLES, Scenario, served_routes
from tests.support.nodes import RequestRejected, attach, free_addresses, nodes
from tests.support.sweeps import sweep
from tests.unit.console.pages.page_budgets_support import log_media

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]

ALLOWED, DENIED, UNAUTHENTICATED = "allowed", "denied", "unauthenticated"
JOINING = "refused to every caller, by a replica that waits to join"

ANSWERED_LOCALLY = {"defragment", "moveleader", "transfer-leadership", "hash", "hashkv", "status", "health"}
"""The methods and routes of etcd that concern one replica, which therefore does not forward them."""

BEARERS = {"unknown token", "revoked file token", "member of another team", "reading user"}
"""These also request the pages with a header instead of a cookie."""

REFUSED_ALIKE = {
    *("expired token", "revoked file token", "wrong password", "user of other keys"),
    *("blocked person's token", "suspended person's token"),
}
"""The console refuses these before any handler runs, as it does an unknown token or a member of another team.

Each refusal costs a TLS handshake, so short sweeps send these to only a part of MLflow's routes.
"""

AT_OTHER_REPLICAS = {
    *("certificate without a user", "unknown token", "revoked file token", "user of other keys", "reading user"),
    *("reading file token", "password", "certificate", "admin prefix token", "admin token"),
}
"""One credential for each kind of proof and each level of rights, for a replica that passes its calls on."""

PLACES = ("member", "forwarding", "joining")
"""A forwarding replica passes native streams and writes to the leader. A joining one passes on etcd's calls."""


class Site:
    """A replica with mutual TLS, a token file and users, and the mismatches that a test has seen."""

    def __init__(self, node, ca):
        self.node, self.address = node, f"127.0.0.1:{node.client_port}"
        self.certificates = {name: ca.client(name) for name in ("root", "owner", "stranger")}
        self.mismatches = []
        self.is_sampled = False

    def use(self, node):
        """Send the callers to another replica."""
        self.node, self.address, self.is_sampled = node, f"127.0.0.1:{node.client_port}", True

    def tls_options(self, name):
        return {
            f"tls_{part}": str(getattr(self.certificates[name], part)) for part in ("authority", "certificate", "key")
        }

    def connect(self, token, certificate="stranger"):
        return connect_async(self.address, token=token, timeout_s=60, **self.tls_options(certificate))

    async def sign_on(self, name, now, *, has_groups_claim):
        """Apply a sign-in as the replica does after it has verified an ID token."""
        login = kv.AddExternalLogin(
            hash_token(f"{name}{now}"), 1e10, "idp", name, name, ("owner",), 1e10, "id", now, now
        )
        operation = kv.WithProfile(login, "", has_groups_claim)
        await self.node.engine.access.cluster.apply(kv.OnBehalf(SYSTEM_PRINCIPAL, operation))

    async def create_credentials(self, admin):
        self.admin, auth = admin, admin.auth
        for user in ("root readwrite md/", "owner readwrite md/", "reader read md/", "other readwrite other/"):
            await add_user(auth, *user.split())
        await add_team(admin, "ours")
        await add_team(admin, "theirs", "neighbour")
        await auth.grant_role("owner", "ours-write")
        await auth.grant_role("reader", "ours-read")
        await auth.add_role("ours-maintain", explicit=True)
        for prefix in ("md/", "teams/ours/"):
            await auth.grant_permission("ours-maintain", "readwrite", prefix=protected_keys(prefix))
        await auth.add_user("lead", "secret")
        for role in ("owner", *member_roles("ours", "maintain")):
            await auth.grant_role("lead", role)
        await auth.enable()
        await auth.revoke_token("revoked")
        await auth.import_token(Token("expired", hash_token("expired"), "admin", expires_at=1.0))
        for name in ("blocked", "suspended"):
            await self.sign_on(name, 1, has_groups_claim=True)
        blocked, suspended = [await auth.create_token(name, user=f"sso:{name}") for name in ("blocked", "suspended")]
        await auth.block("sso:blocked")
        await self.sign_on("suspended", 2, has_groups_claim=False)
        self.tokens = {
            "blocked person's token": blocked,
            "suspended person's token": suspended,
            "certificate without a user": "",
            "unknown token": "unknown",
            "expired token": "expired",
            "revoked file token": "revoked",
            "wrong password": password_token("root", "wrong"),
            "user of other keys": await auth.create_token("other", user="other"),
            "member of another team": password_token("neighbour", "secret"),
            "reading user": await auth.create_token("reader", user="reader"),
            "reading file token": "reading",
            "password": password_token("owner", "secret"),
            "login token": await self.node.engine.access.login("owner", "secret"),
            "certificate": "",
            "prefix token": await auth.create_token("prefix", "write", prefixes=["md/", "teams/ours/"]),
            "maintainer's plain token": await auth.create_token("job", user="lead"),
            "maintainer's token": await auth.create_token("release", user="lead", roles=["ours-maintain"]),
            "writing token": await auth.create_token("writing", "write"),
            "admin prefix token": await auth.create_token("admin prefix", "admin", prefixes=["md/", "teams/ours/"]),
            "admin token": await auth.create_token("admin", "admin"),
            "root's password": password_token("root", "secret"),
        }

    async def callers(self):
        """Yield each credential, with the sample lease in place."""
        for name, rights in rules.CREDENTIALS.items():
            if self.is_sampled and name not in AT_OTHER_REPLICAS:
                continue
            with suppress(LeaseExists):
                await self.admin.execute(kv.GrantLease(3_600_000, rules.LEASE))
            await self.admin.execute(kv.Put(b"md/~held/7", b"", rules.LEASE))
            certificate = "owner" if name == "certificate" else "stranger"
            tls = TlsFiles(**{part.removeprefix("tls_"): path for part, path in self.tls_options(certificate).items()})
            yield SimpleNamespace(name=name, rights=rights, token=self.tokens[name], certificate=certificate, tls=tls)

    def expect(self, caller, route, needed, outcome):
        expected = ALLOWED if needed in caller.rights else DENIED if caller.rights else UNAUTHENTICATED
        if outcome == JOINING and route.rpartition("/")[2].lower() in ANSWERED_LOCALLY:
            return
        if outcome != expected:
            self.mismatches.append(f"{route} with {caller.name}: {outcome}, not {expected}")

    def assert_no_mismatch(self):
        assert not self.mismatches, "\n".join(self.mismatches)


@pytest.fixture(autouse=True)
def shared_tls_contexts(monkeypatch):
    """Load each certificate once, and not twice for each of a thousand connections."""
    make, made = Contexts._make, {}

    def make_once(contexts):
        key = contexts._files, contexts._server, *contexts._protocols
        if key not in made:
            made[key] = make(contexts)
        return made[key]

    monkeypatch.setattr(Contexts, "_make", make_once)


@pytest.fixture
async def site(tmp_path, request):
    """A cluster, and the replica that the callers use: its only member, or one of `PLACES`."""
    (tmp_path / "tokens.toml").write_text(
        "".join(
            f'[[tokens]]\nname = "{name}"\nsha256 = "{hash_token(name)}"\nrole = "{role}"\n'
            for name, role in (("setup", "admin"), ("revoked", "admin"), ("reading", "read"))
        )
    )
    place, ca = getattr(request, "param", "member"), CertificateAuthority(tmp_path / "certificates")

    def tls_of(replica):
        files, parts = ca.replica(replica, ("127.0.0.1",)), ("authority", "certificate", "key")
        return {f"security__{side}__{part}": str(getattr(files, part)) for side in ("client", "peer") for part in parts}

    settings = {"etcd__enabled": True, "security__tokens": str(tmp_path / "tokens.toml")}
    if place == "forwarding":  # no client reaches the address that the leader advertises
        settings["listen__client"] = "127.0.0.1:0"
    async with nodes(tmp_path, 2 if place == "forwarding" else 1, **settings) as cluster:
        for replica in cluster.members:
            await cluster.start(replica, **tls_of(replica))
        await cluster.ready()
        site = Site(await cluster.leader(), ca)
        async with site.connect("setup") as admin:
            await site.create_credentials(admin)
            if place == "forwarding":
                site.use(*await cluster.followers())
            elif place == "joining":
                cluster.members[2] = tuple(free_addresses(2))
                await cluster.start(2, bootstrap=False, join=True, **tls_of(2))
                site.use(cluster.running[2])
            yield site


def other_services(node):
    """Return the paths of the gRPC methods that are neither etcd's nor the session, by ``Service/Method``."""
    server = node._server
    paths = {
        *server._methods,
        *server._registered,
        *(path for table in server._generic for path in table._method_handlers),
    }
    paths -= {"/synod.v1.Session/Attach", *map(path_of, rules.ETCD)}
    return {path.rpartition(".")[2]: path for path in paths}


def outcome_of_text(text):
    """Classify a response of etcd's API."""
    assert "internal error" not in text
    if Condition.JOINING.value in text:
        return JOINING
    if "user name is empty" in text or "invalid auth token" in text:
        return UNAUTHENTICATED
    return DENIED if "permission denied" in text else ALLOWED


def outcome_of_status(status):
    return {401: UNAUTHENTICATED, 403: DENIED}.get(status, ALLOWED if status < 500 else status)


async def test_every_rpc_and_route_has_a_rule(site):
    assert {type(operation) for _, operation in rules.OPERATIONS} == set(get_args(kv.ClientOperation))
    assert other_services(site.node).keys() <= rules.SERVICES.keys()  # older health libraries lack `List`
    assert {method.name for method in site.node._gateway.methods} == rules.ETCD.keys()
    assert site.node._gateway.routes.pages.keys() == rules.ETCD_PAGES.keys()
    assert set(served_routes()) == rules.MLFLOW.keys()
    mlflow = {route.path for route in MlflowApi(None, RunTrees(ArtifactRoot("unused"))).routes}
    app = create_app(Settings(endpoints=site.address), connect=lambda *_, **__: site.admin)
    assert rules.CONSOLE.keys() == {
        f"{verb} {route.path}"
        for route in app.routes
        for verb in getattr(route, "methods", {"GET"}) - {"HEAD"}
        if route.path not in mlflow
    }


@pytest.mark.parametrize("site", ["member", "forwarding"], indirect=True)
async def test_native_operations(site):
    async def outcome(request):
        try:
            await request
        except (Unauthenticated, PermissionDenied) as error:
            return DENIED if isinstance(error, PermissionDenied) else UNAUTHENTICATED
        except SynodError as error:
            return error if isinstance(error, Unavailable) or error.may_have_taken_effect else ALLOWED
        return ALLOWED

    async def watch(store):
        async with store.watch(b"md/", revision=1) as batches:
            await anext(batches)

    async def send(store, operation):
        if operation == kv.RemoveLogin() and caller.name == "login token":
            return  # the other tests still need this credential
        await (store.read if isinstance(operation, kv.ReadOperation) else store.execute)(operation)

    async for caller in site.callers():
        async with site.connect(caller.token, caller.certificate) as store:
            site.expect(caller, "watch", rules.READ, await outcome(watch(store)))
            requests = [outcome(send(store, operation)) for _, operation in rules.OPERATIONS]
            # A client that is turned away backs off before each new attempt, so it sends them all at once.
            outcomes = [await request for request in requests] if caller.rights else await asyncio.gather(*requests)
            for (needed, operation), actual in zip(rules.OPERATIONS, outcomes, strict=True):
                site.expect(caller, operation, needed, actual)
    site.assert_no_mismatch()


@pytest.mark.parametrize("site", ["member", "forwarding"], indirect=True)
async def test_admin_and_standard_services(site):
    paths = other_services(site.node)
    refusals = {Status.UNAUTHENTICATED: UNAUTHENTICATED, Status.PERMISSION_DENIED: DENIED}
    async for caller in site.callers():
        metadata = (("authorization", f"Bearer {caller.token}"),) if caller.token else ()
        async with Channel(site.address, caller.tls) as channel:
            for name, path in sorted(paths.items()):
                needed = rules.SERVICES[name]
                call = StreamClient(channel, path, Empty, metadata=metadata)
                call.send(Empty())
                response = await call.next()
                call.cancel()
                site.expect(
                    caller, name, needed, ALLOWED if isinstance(response, Empty) else refusals.get(response, ALLOWED)
                )
                site.node.engine.availability.clear(Condition.DRAINED)
    site.assert_no_mismatch()


@pytest.mark.parametrize("has_token_file", [False, True])
async def test_a_joining_replica_serves_no_caller_whom_it_cannot_authenticate(tmp_path, has_token_file):
    (tmp_path / "tokens.toml").write_text(f'[[tokens]]\nname = "own"\nsha256 = "{hash_token("own")}"\nrole = "admin"\n')
    settings = {"security__tokens": str(tmp_path / "tokens.toml")} if has_token_file else {}
    async with nodes(tmp_path, 1, etcd__enabled=True, **settings) as cluster:
        await cluster.start()
        async with connect_async(cluster.members[1][1], token="own", timeout_s=60) as store:
            await add_user(store.auth, "root", "readwrite", "md/")
            await store.auth.enable()
        node = await cluster.join(2, *free_addresses(2))
        address, answers = cluster.members[2][1], {}
        async with Channel(address) as channel:
            for name, path in other_services(node).items():
                call = StreamClient(channel, path, StatusReply if name == "Admin/Status" else Empty)
                call.send(Empty())
                if name.startswith("Admin/") and not isinstance(response := await call.next(), Status):
                    answers[name] = MessageToDict(response)
                call.cancel()
            for name, (needed, fields) in rules.ETCD.items():
                call = UsersClient(channel, {}).stream("anonymous", name, request_of(name, **fields))
                text = getattr(await call.next(), "cancel_reason", call.details)
                call.cancel()
                if needed and outcome_of_text(text) not in {UNAUTHENTICATED, JOINING}:
                    answers[name] = text
        async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
            assert (await client.get(f"http://{address}/metrics")).status_code == (400 if has_token_file else 503)
        public = {"cluster": "test", "replica": 2, "problem": Condition.JOINING.value}
        assert answers == ({} if has_token_file else {"Admin/Status": public})
        with pytest.raises(RequestRejected):
            await attach(node)


@pytest.mark.parametrize("site", PLACES, indirect=True)
async def test_etcds_grpc_methods(site):
    async for caller in site.callers():
        async with Channel(site.address, caller.tls) as channel:
            client = UsersClient(channel, {"caller": caller.token} if caller.token else {})
            for name, (needed, fields) in rules.ETCD.items():
                call = client.stream("caller", name, request_of(name, **fields))
                text = getattr(await call.next(), "cancel_reason", call.details)
                call.cancel()
                site.expect(caller, name, needed, outcome_of_text(text))
    site.assert_no_mismatch()


@pytest.mark.parametrize("site", PLACES, indirect=True)
async def test_etcds_http_routes(site):
    routes = {
        path: method.name for path, method in site.node._gateway.routes._methods.items() if path.startswith("/v3/")
    }
    async for caller in site.callers():
        context = ssl.create_default_context(cafile=caller.tls.authority)
        context.load_cert_chain(caller.tls.certificate, caller.tls.key)
        headers = {"authorization": caller.token}
        async with httpx.AsyncClient(
            base_url=f"https://{site.address}", verify=context, headers=headers, timeout=60, trust_env=False
        ) as client:
            for path, needed in rules.ETCD_PAGES.items():
                if needed and not site.node.engine.started:
                    continue  # it has only its token file to go by; see the test of a joining replica
                site.expect(caller, path, needed, outcome_of_text((await client.get(path)).text[:100]))
            for path, name in sorted(routes.items(), key=lambda route: list(rules.ETCD).index(route[1])):
                needed, fields = rules.ETCD[name]
                async with client.stream("POST", path, json=MessageToDict(request_of(name, **fields))) as response:
                    if "content-length" in response.headers:
                        await response.aread()  # which keeps the connection
                    async with aclosing(response.aiter_lines()) as lines:
                        site.expect(caller, path, needed, outcome_of_text(await anext(lines)))
    site.assert_no_mismatch()


@pytest.fixture(params=["one store", "teams"])
async def console(site, tmp_path, monkeypatch, request):
    """A console whose own certificate is root's, which must give its visitors nothing."""
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
    settings = {"teams": request.param == "teams", "mlflow_ui": stand_in_ui(tmp_path / "ui")}
    async with console_client(site.address, tmp_path / "root", **settings, **site.tls_options("root")) as client:
        client.has_teams, client.prefix = settings["teams"], team_prefix("ours") if settings["teams"] else "md/"
        if client.has_teams:
            client.base_url = client.base_url.join("/t/ours")
        yield client


async def console_callers(site, console):
    """Yield the credentials that a console accepts. Its teams differ in rights, not in how they authenticate."""
    for_teams = {"unknown token", "member of another team", "reading user", "password", "root's password"}
    for_teams |= {"maintainer's plain token", "maintainer's token"}
    async for caller in site.callers():
        if caller.name in for_teams or not (console.has_teams or caller.name == "certificate"):
            yield caller


async def sign_in(site, console, caller):
    """Start a new session. A user without rights to the store has them just for that."""
    console.cookies.clear()
    user = {"user of other keys": "other", "member of another team": "neighbour"}.get(caller.name)
    if user:
        await site.admin.auth.grant_role(user, "reader")
    await post_form(console, "/sign-in", sign_in_fields(caller.token))
    if user:
        await site.admin.auth.revoke_role(user, "reader")


async def test_mlflows_routes(site, console):
    """As MLflow's clients call them, and for those who may change nothing, as its web UI does too."""

    async def new_scenario(name, after=""):
        console.headers.update(authorization("setup"))
        scenario = await Scenario(name, console.prefix).create(console)
        if after:
            await scenario.send(console, after)
        return scenario

    async def call_all(caller, kind):
        routes = list(rules.MLFLOW.items())
        if caller.name in REFUSED_ALIKE:
            routes = random.Random(caller.name).sample(routes, sweep(len(routes)))
        for route, needed in routes:
            response = await special.get(route, usual).send(console, route)
            site.expect(caller, f"{route} from {kind}", needed, outcome_of_status(response.status_code))

    usual = await new_scenario("usual")
    prepared = enumerate((route, sample.after) for route, sample in SAMPLES.items() if sample.after)
    special = {route: await new_scenario(f"special-{number}", after) for number, (route, after) in prepared}
    async for caller in console_callers(site, console):
        console.headers.update(authorization(caller.token))
        await call_all(caller, "a client")
        if rules.WRITE in caller.rights:
            usual = await new_scenario(hash_token(caller.name))
        elif caller.name in {"member of another team", "reading user"}:
            del console.headers["authorization"]
            await sign_in(site, console, caller)
            console.headers["sec-fetch-site"] = "same-origin"
            await call_all(caller, "the UI")
            del console.headers["sec-fetch-site"]
    site.assert_no_mismatch()


@pytest.mark.parametrize("has_teams", [False, True])
async def test_the_routes_of_webhooks(site, tmp_path, has_teams):
    assert list(rules.WEBHOOKS) == webhooks.ROUTES
    with webhooks.receiving() as receiver:
        settings = webhooks.webhook_settings(tmp_path, receiver, token="setup") | site.tls_options("root")
        async with console_client(site.address, tmp_path / "root", teams=has_teams, **settings) as console:
            console.has_teams, console.base_url = has_teams, console.base_url.join("/t/ours" if has_teams else "")
            async for caller in console_callers(site, console):
                console.headers.update(authorization("setup"))
                path, sent = await webhooks.create_webhook(console, receiver, status="DISABLED"), len(receiver.requests)
                console.headers.update(authorization(caller.token))
                for route, needed in rules.WEBHOOKS.items():
                    response = await webhooks.call_route(console, route, path, receiver)
                    assert response.status_code not in {400, 404}, (route, caller.name)
                    assert rules.MAINTAIN in caller.rights or webhooks.PATH not in response.text
                    site.expect(caller, route, needed, outcome_of_status(response.status_code))
                assert len(receiver.requests) - sent == (rules.MAINTAIN in caller.rights)
    site.assert_no_mismatch()


async def test_console_routes(site, console, tmp_path, monkeypatch):
    async def no_events(_metadata, watches):
        for watch in watches:
            watch.close()
        yield ""

    monkeypatch.setattr(live_updates, "stream", no_events)  # the test's transport waits for the end of a response
    md, path = AsyncMetadata(site.admin, prefix=console.prefix), tmp_path / "notes.txt"
    path.write_text("notes")
    async with md.execution("synod.run", context="e", params={"lr": 1}) as run:
        await run.log(0, {"loss": 1.0})
        await run.log_artifact(path)
        model = await run.log_model(path, "m")
    (experiment,) = await md.contexts_of(run.id)
    media = await log_media(md)
    await md.protect("production")
    routes = rules.MAINTENANCE | rules.CONSOLE | {"GET /mlflow-ui": (rules.READ, "/mlflow-ui")}
    if console.has_teams:  # anyone may sign in, to see which teams they are in
        routes["POST /sign-in"] = (rules.ANY, "/sign-in")
    async for caller in console_callers(site, console):
        spare = await md.put_artifact(FILE_TYPE, name="spare")
        ids = {"run": run.id, "model": model.id, "experiment": experiment.id, "spare": spare.id, **media}
        form = sign_in_fields(caller.token) | {"alias": "production"}
        form |= {"name": "tag", "value": caller.name, "runs": run.id, f"name-{run.id}": caller.name, "confirmed": "1"}
        console.cookies.clear()
        for route, (needed, template) in routes.items():
            if route.startswith("GET") and needed and caller.name in BEARERS:
                bearer = {"authorization": f"Bearer {caller.token}"}
                response = await console.get(template.format(**ids), headers=bearer)
                admitted = needed if console.has_teams else rules.READ  # as at the sign-in
                site.expect(caller, f"{route} as a bearer", admitted, outcome_of_status(response.status_code))
        await sign_in(site, console, caller)
        for route, (needed, template) in sorted(routes.items(), key=lambda item: item[0] == "POST /sign-out"):
            url = template.format(**ids)
            response = await (console.get(url) if route.startswith("GET") else post_form(console, url, form))
            assert response.status_code not in {400, 404}, (route, caller.name)
            site.expect(caller, route, needed, outcome_of_status(response.status_code))
    site.assert_no_mismatch()
