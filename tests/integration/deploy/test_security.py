"""End-to-end tests of ``synod certs``, ``synod token`` and ``synod cluster up --tls``."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from deploy import Cluster
from synod import connect
from tests.integration.deploy.commands_support import done, folder, synod
from tests.support.trainings import wait_until

pytest.importorskip("cryptography")

__all__ = ["folder"]


def lines_of(output: str) -> list[str]:
    return [line.partition(":")[0] for line in output.splitlines()]


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_certificates_are_issued_and_keys_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    certs = tmp_path / "certs"
    made = done("certs", str(certs), "--replicas", "3", "--replica", "7", "--client", "alice")
    assert lines_of(made) == ["authority", "replica-1", "replica-2", "replica-3", "replica-7", "alice"]
    for name in ("authority", "replica-1", "replica-7", "alice"):
        assert (certs / f"{name}.pem").exists()
        assert mode(certs / f"{name}.key") == 0o600


def test_existing_certificates_are_kept_unless_renewed(tmp_path: Path) -> None:
    certs = tmp_path / "certs"
    done("certs", str(certs), "--replicas", "1")
    before = {path.name: path.read_bytes() for path in certs.iterdir()}
    done("certs", str(certs), "--replicas", "1")
    assert {path.name: path.read_bytes() for path in certs.iterdir()} == before
    done("certs", str(certs), "--replicas", "1", "--renew")
    changed = {path.name for path in certs.iterdir() if path.read_bytes() != before[path.name]}
    assert changed == {"replica-1.pem", "replica-1.key"}


@pytest.mark.parametrize("name", ["authority", "replica-1", "../elsewhere", ".hidden", ""])
def test_a_client_cannot_use_a_reserved_or_invalid_name(tmp_path: Path, name: str) -> None:
    refused = synod("certs", str(tmp_path / "certs"), "--client", name)
    assert refused.exit_code == 1
    assert refused.output.startswith("Error: ")
    assert not (tmp_path / "elsewhere.pem").exists()


def test_an_unreadable_ca_is_an_error_and_is_not_replaced(tmp_path: Path) -> None:
    certs = tmp_path / "certs"
    certs.mkdir()
    (certs / "authority.key").write_text("no key")
    refused = synod("certs", str(certs), "--replicas", "1")
    assert refused.exit_code == 1
    assert "the certificate authority cannot be used" in refused.output
    assert (certs / "authority.key").read_text() == "no key"


def test_a_token_is_shown_once_and_kept_as_a_hash(tmp_path: Path) -> None:
    file = tmp_path / "tokens.toml"
    first = done(
        "token", str(file), "--name", "writer", "--role", "write", "--prefix", "a/", "--expires", "30d"
    ).strip()
    second = done("token", str(file), "--name", "reader", "--role", "read").strip()
    kept = file.read_text()
    assert first not in kept
    assert second not in kept
    assert kept.count("[[tokens]]") == 2
    assert mode(file) == 0o600
    wrong = synod("token", str(file), "--name", "x", "--role", "read", "--expires", "soon")
    assert wrong.exit_code == 2
    assert file.read_text() == kept


@pytest.mark.heavy
@pytest.mark.timeout(300)
def test_a_cluster_with_tls_serves_those_with_a_certificate_and_refuses_others(folder: str, tmp_path: Path) -> None:
    said = done("cluster", "up", "--folder", folder, "--base-port", "0", "--tls")
    found = Cluster.open(folder)
    access = found.access
    assert access.authority in said
    endpoints = ",".join(found.endpoints)
    shown = ("--tls-authority", access.authority)
    own = (*shown, "--tls-certificate", access.certificate, "--tls-key", access.key)
    done("put", "--endpoints", endpoints, *own, "message", "hello")
    assert done("get", "--endpoints", endpoints, *own, "message").strip() == "hello"
    for lacking in ((), shown):
        refused = synod("get", "--endpoints", endpoints, "--timeout", "2", *lacking, "message")
        assert refused.exit_code != 0, "no certificate was shown"
    # Same name, different CA.
    done("certs", str(tmp_path / "others"), "--client", "client")
    foreign = (
        "--tls-certificate",
        str(tmp_path / "others/client.pem"),
        "--tls-key",
        str(tmp_path / "others/client.key"),
    )
    assert synod("get", "--endpoints", endpoints, "--timeout", "2", *shown, *foreign, "message").exit_code != 0
    # A replica added later gets a certificate too.
    assert "replica 4 is a member" in done("member", "add", "--folder", folder, "--timeout", "120")
    wait_until(lambda: synod("cluster", "status", "--folder", folder).exit_code == 0, "all replicas are ready")


@pytest.mark.heavy
@pytest.mark.timeout(300)
def test_starting_a_protected_cluster_without_credentials_asks_for_them(folder: str, monkeypatch) -> None:
    done("cluster", "up", "--folder", folder, "--base-port", "0", "--replicas", "1")
    with connect(",".join(Cluster.open(folder).endpoints)) as store:
        store.auth.add_user("root", "password")
        store.auth.grant_role("root", "root")
        store.auth.enable()
    done("cluster", "down", "--folder", folder)
    refused = synod("cluster", "up", "--folder", folder, "--timeout", "30")
    assert refused.exit_code == 1
    assert "set SYNOD_TOKEN, or SYNOD_USER and SYNOD_PASSWORD" in refused.output
    monkeypatch.setenv("SYNOD_USER", "root")
    monkeypatch.setenv("SYNOD_PASSWORD", "password")
    assert "is ready" in done("cluster", "up", "--folder", folder)


def test_tls_where_replicas_would_not_see_the_certificates_is_refused(folder: str) -> None:
    refused = synod("cluster", "up", "--folder", folder, "--tls", "--driver", "docker")
    assert refused.exit_code != 0
    assert "tls" in refused.output
