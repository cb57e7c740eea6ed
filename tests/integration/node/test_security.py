"""Tests of TLS, certificates, tokens and per-client limits on running replicas."""

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from deploy.administration import admin
from deploy.security.certificates import CertificateAuthority
from replica.client import AsyncStore, MaybeCommitted, PermissionDenied, SynodError, Unauthenticated
from replica.node.clients.access import hash_token
from replica.node.errors import BadSecurity
from replica.wire.v1 import admin_pb2
from tests.integration.node.security_support import HOSTS, client, client_tls, listener, start
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy


async def value_of(store: AsyncStore, key: str) -> bytes | None:
    found = await store.get(key)
    return None if found is None else found.value


async def test_mutual_tls_serves_only_clients_certified_by_the_ca(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path / "certs")
    mine, foreign = authority.client("app"), CertificateAuthority(tmp_path / "foreign").client("app")
    async with nodes(tmp_path) as cluster:
        await start(cluster, authority)
        await cluster.ready()
        async with client(cluster, **client_tls(mine)) as store:
            await store.put("k", "v")
            assert await value_of(store, "k") == b"v"
        refused: list[tuple[dict[str, str], str]] = [
            ({"tls_authority": str(mine.authority)}, "requires a client certificate"),
            (
                {**client_tls(foreign), "tls_authority": str(mine.authority)},
                "does not accept this client's certificate",
            ),
            (client_tls(foreign), "certificate is not accepted here"),
            ({}, "speaks TLS"),
        ]
        for options, what in refused:
            async with client(cluster, **options) as store:
                with pytest.raises(Unauthenticated, match=what):
                    await store.put("k", "w")
                with pytest.raises(Unauthenticated, match=what):
                    await store.get("k", consistency="stale")


async def test_a_replica_with_the_certificate_of_another_is_refused_in_both_directions(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path / "certs")
    async with nodes(tmp_path) as cluster:
        for replica in (1, 2):
            await cluster.start(replica, **listener("peer", authority.replica(replica, HOSTS)))
        await cluster.start(3, **listener("peer", authority.replica(2, HOSTS)))
        wrong = cluster.running[3]
        problem = await eventually(
            lambda: next(
                (state.problem for state in wrong.links.transport.peers().values() if "CERTIFICATE" in state.problem),
                "",
            ),
            "a refusal of the certificate",
        )
        assert "the certificate is that of replica-2" in problem
        right = cluster.running[1]
        await eventually(
            lambda: "not accepted here" in right.links.transport.peers()[3].problem, "a refusal to connect"
        )
        assert 3 not in right.links.transport._inbound.arrived()


async def test_a_certificate_is_renewed_without_a_restart(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path / "certs")
    mine = authority.client("app")
    async with nodes(tmp_path, count=1) as cluster:
        files = authority.replica(1, ["elsewhere.example"])
        await cluster.start(1, **listener("client", files))
        async with client(cluster, **client_tls(mine)) as store:
            with pytest.raises(Unauthenticated, match="not accepted here"):
                await store.put("k", "v")
        authority.replica(1, HOSTS, renew=True)
        async with client(cluster, **client_tls(mine)) as store:
            await store.put("k", "v")
        # An incomplete renewal leaves the previous certificate in use.
        files.certificate.write_text("not yet")
        async with client(cluster, **client_tls(mine)) as store:
            await store.put("k", "w")


async def test_unusable_security_files_fail_the_start_with_one_line(tmp_path: Path) -> None:
    (tmp_path / "a.pem").write_text("nothing")
    async with nodes(tmp_path, count=1) as cluster:
        for settings in (
            {"security.client.certificate": str(tmp_path / "none.pem"), "security.client.key": "k"},
            {"security.client.certificate": str(tmp_path / "a.pem"), "security.client.key": str(tmp_path / "a.pem")},
            {"security.tokens": str(tmp_path / "none.toml")},
        ):
            with pytest.raises(BadSecurity) as failed:
                await cluster.start(1, **settings)
            assert "\n" not in str(failed.value)


def write_tokens(path: Path, **roles: str) -> None:
    """Write a token file. Each token is its name followed by ``-secret``."""
    lines = []
    for name, role in roles.items():
        lines += ["[[tokens]]", f'name = "{name}"', f'sha256 = "{hash_token(name + "-secret")}"', role]
    path.write_text("\n".join(lines))
    os.utime(path, (time.time() + 60, time.time() + 60 + len(lines)))


TOKENS = {
    "reader": 'role = "read"',
    "trainer": 'role = "write"\nprefixes = ["runs/"]',
    "late": 'role = "admin"\nexpires = 2020-01-01T00:00:00Z',
    "boss": 'role = "admin"',
}


async def test_a_token_is_limited_to_its_role_and_prefixes(tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    write_tokens(path, **TOKENS)
    async with nodes(tmp_path) as cluster:
        await cluster.start(**{"security.tokens": str(path)})
        await cluster.ready()
        async with client(cluster, token="trainer-secret") as store:
            await store.put("runs/1", "v")
            refused: list[Callable[[], Awaitable[Any]]] = [
                lambda: store.put("models/1", "v"),
                lambda: store.get("models/1"),
                lambda: store.range(prefix="").all(),
                lambda: store.get("models/1", consistency="stale"),
            ]
            for act in refused:
                with pytest.raises(PermissionDenied, match="prefixes"):
                    await act()
            # A denied operation does not affect the others in its batch.
            outcomes = await asyncio.gather(
                *(store.put(f"{where}/{n}", "v") for n in range(20) for where in ("runs", "models")),
                return_exceptions=True,
            )
            assert [isinstance(each, PermissionDenied) for each in outcomes] == [False, True] * 20
        async with client(cluster, token="reader-secret") as store:
            assert await value_of(store, "runs/1") == b"v"
            with pytest.raises(PermissionDenied, match="needs the role write"):
                await store.put("runs/1", "w")
        for token, what in (("", "sent none"), ("x", "not known"), ("late-secret", "expired")):
            async with client(cluster, token=token) as store:
                with pytest.raises(Unauthenticated, match=what):
                    await store.get("runs/1")
        async with client(cluster, token="boss-secret") as store:
            assert await value_of(store, "runs/1") == b"v"
            await store.compact(1)


async def test_revoking_a_token_ends_its_streams_and_watches(tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    write_tokens(path, **TOKENS)
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start(**{"security.tokens": str(path)})
        await cluster.ready()
        async with client(cluster, token="trainer-secret") as store:
            await store.put("runs/1", "v")
            with pytest.raises(PermissionDenied):
                async with store.watch(prefix="models/") as watch:
                    await watch.__anext__()
            async with store.watch(prefix="runs/", revision=1) as watch:
                await watch.__anext__()
                write_tokens(path, boss=TOKENS["boss"])
                with pytest.raises(Unauthenticated, match=r"revoked|not known"):
                    await watch.__anext__()
            with contextlib.suppress(MaybeCommitted, Unauthenticated):
                await store.put("runs/1", "w")  # may be in flight when the stream ends
            with pytest.raises(Unauthenticated):
                await store.put("runs/1", "w")


async def test_the_admin_service_requires_the_admin_role(tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    write_tokens(path, **TOKENS)
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start(**{"security.tokens": str(path)})
        await cluster.ready()
        address = f"127.0.0.1:{cluster.running[1].client_port}"

        def call_admin(token: str) -> None:
            access = admin.Access(token=token)
            admin.status(address, access=access)
            admin.inject_faults(address, admin_pb2.InjectFaultsRequest(heal=True), access=access)

        await asyncio.to_thread(call_admin, "boss-secret")
        switch = admin_pb2.SwitchProtocolRequest(protocol="raft")
        with pytest.raises(admin.AdminError, match="needs the role admin"):
            await asyncio.to_thread(admin.switch_protocol, address, switch, access=admin.Access(token="reader-secret"))
        for token, what in (("", "sent none"), ("reader-secret", "needs the role admin"), ("late-secret", "expired")):
            with pytest.raises(admin.AdminError, match=what):
                await asyncio.to_thread(call_admin, token)


async def test_the_streams_and_the_writes_of_one_client_are_bounded(tmp_path: Path) -> None:
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start(**{"limits.client_streams_max": 1, "limits.client_operations_per_s_max": 50})
        await cluster.ready()
        async with client(cluster) as first, client(cluster, timeout_s=1.0) as second:
            await first.put("k", "v")
            with pytest.raises(SynodError, match="1 streams to this replica already"):
                await second.put("k", "w")
            # Writes over the rate limit are rejected before they are proposed, and the client retries them.
            for _ in range(2):
                await asyncio.gather(*(first.put(f"k{n}", "v") for n in range(60)))
            assert cluster.running[1].engine.metrics.operations_refused > 0
