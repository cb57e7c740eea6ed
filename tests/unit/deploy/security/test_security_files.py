"""Tests of `synod certs --renew` and of the files that `synod serve --check-config` reads."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509

from deploy.security.certificates import CertificateAuthority
from synod.cli import main
from tests.support.certificates import redate

CHECK = (
    "serve --check-config --cluster c --replica 1 --data data --members 1=h:1 --set security.tokens=tokens.toml "
    "--set security.peer.certificate=replica-1.pem --set security.peer.key=replica-1.key "
    "--set security.peer.authority=authority.pem "
    "--set security.client.certificate=replica-2.pem --set security.client.key=replica-2.key"
)


def synod(command, status=0):
    result = CliRunner().invoke(main, command, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    synod("certs . --replica 1 --host one.example.org --host ::1 --client app")
    synod("certs . --replica 2 --host 10.0.0.2")
    Path("tokens.toml").write_text(f'[[tokens]]\nname = "a"\nsha256 = "{"0" * 64}"\nrole = "read"\n')


def test_a_ca_that_began_with_a_short_certificate_outlives_later_ones():
    synod("certs new --client trial --days 1")
    synod("certs new --client app")
    ca, app = (x509.load_pem_x509_certificate(Path(f"new/{name}.pem").read_bytes()) for name in ("authority", "app"))
    assert ca.not_valid_after_utc > app.not_valid_after_utc


@pytest.mark.parametrize("names", ["", "--replicas 2 --client app"])
def test_a_renewal_keeps_each_replicas_hosts(tmp_path, names):
    before = {path: path.read_bytes() for path in tmp_path.glob("*.pem")}
    synod(f"certs . --renew {names}")
    assert [path.name for path in before if path.read_bytes() == before[path]] == ["authority.pem"]
    assert "lacks new" in synod("certs . --replica 2 --host new", 1)
    synod("certs . --replica 2 --host new --renew")
    hosts_of = CertificateAuthority(tmp_path).hosts_of
    assert (hosts_of(1), hosts_of(2)) == (["one.example.org", "::1"], ["10.0.0.2", "new"])


def test_a_renewal_without_the_key_of_the_ca_does_not_replace_the_ca():
    Path("authority.key").unlink()
    assert "authority.key is missing" in synod("certs . --renew --replicas 2", 1)


def test_a_renewal_of_nothing_fails_and_creates_no_ca():
    assert "no certificate to renew" in synod("certs new --renew", 1)
    assert not Path("new").exists()


def test_a_server_that_keeps_its_certificate_without_a_new_host_is_a_failure():
    for _ in range(2):
        synod("certs . --server console --host One.example.org --host 0:0::1")
    assert "console lacks two.example.org" in synod("certs . --server console --host two.example.org", 1)


def test_a_renewal_creates_no_ca():
    assert "no certificate to renew" in synod("certs new --renew --replica 1", 1)
    assert not Path("new").exists()


@pytest.mark.parametrize("option", ["--client ap", "--server ap", "--replica 9"])
def test_a_renewal_of_a_name_without_a_certificate_changes_nothing(option):
    before = {path: path.read_bytes() for path in Path().glob("*.pem")}
    assert "no certificate to renew" in synod(f"certs . --renew --client app {option}", 1)
    assert {path: path.read_bytes() for path in Path().glob("*.pem")} == before


def test_a_renewal_of_all_certificates_fails_if_it_skips_one():
    Path("replica-2.key").unlink()
    assert "replica-2.pem was not renewed" in synod("certs . --renew", 1)


@pytest.mark.parametrize("name", ["replica-1.pem", "replica-2.key", "authority.pem", "tokens.toml"])
def test_the_check_fails_for_a_junk_or_missing_file(name):
    assert "is valid" in synod(CHECK)
    Path(name).write_text("junk")
    assert "security." in synod(CHECK, 2)
    Path(name).unlink()
    assert "security." in synod(CHECK, 2)


def test_the_check_fails_for_an_expired_certificate_and_for_another_replicas_files(tmp_path):
    assert "fails verification" in synod(CHECK.replace("replica-1", "replica-2"), 2)
    redate(tmp_path / "replica-2.pem", -2, -1)
    assert "expired" in synod(CHECK, 2)
    synod("format --cluster other --replica 1 --data data --members 1=h:1")
    assert "of cluster 'other'" in synod(CHECK, 2)
