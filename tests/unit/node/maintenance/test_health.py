"""The health checks: what is a warning, what blocks readiness, and what is logged."""

import random
import ssl
import time

import pytest
from cryptography import x509
from structlog.testing import CapturingLogger

from deploy.security.certificates import CertificateAuthority
from replica.node.config import TlsConfig
from replica.node.maintenance.certificates import CertificateCheck
from replica.node.maintenance.health_checks import ApplyLagCheck, PeerCheck, SyncStallCheck
from replica.node.telemetry.health_state import Check, HealthState
from replica.transport.x509 import parse_certificates
from tests.support.certificates import intermediate_of, redate


def test_a_slow_disk_is_one_warning_and_only_a_hung_one_blocks():
    check, state, log, levels = SyncStallCheck(), HealthState(), CapturingLogger(), []
    for now, pending_s in [(0, 0.5), (2, 2), (3, 0), (5, 2), (9, 6), (10, 0), (30, 0)]:
        state.publish(check.problems(now, pending_s), log)
        levels.append(state.levels()[Check.SYNC_STALL])
        assert bool(state.why_not_ready()) == (pending_s == 6)
    assert levels == [0, 1, 1, 1, 2, 1, 0]
    assert [call.args[0].split()[-1] for call in log.calls] == ["started", "changed", "changed", "ended"]


def test_apply_lag_is_the_wait_of_the_oldest_position_whatever_the_load():
    check = ApplyLagCheck()
    for second in range(100):
        assert not check.problems(second, (second + 1) * 10**6, second * 10**6)
    assert [problem.blocking for problem in check.problems(110, 10**8, 10**8 - 1)] == [False]
    assert [problem.blocking for problem in check.problems(170, 10**8, 10**8 - 1)] == [True]
    assert not check.problems(171, 10**8, 10**8)


def test_a_peer_is_reported_only_after_a_lasting_outage():
    check, down = PeerCheck(), {2: "refused"}
    assert not check.problems(0, down) + check.problems(2, {}) + check.problems(4, down)
    assert [problem.message for problem in check.problems(8, down)] == ["replica 2 is unreachable: refused"]


@pytest.fixture
def files(tmp_path):
    return CertificateAuthority(tmp_path).replica(1, [])


def check_of(files, name="replica-1.synod"):
    config = TlsConfig(certificate=str(files.certificate), key=str(files.key), authority=str(files.authority))
    return CertificateCheck("peer", config, peer_name=name)


@pytest.mark.parametrize("file", ["certificate", "authority"])
@pytest.mark.parametrize(
    ("days", "text", "blocking"),
    [((-9, -1), "expired on", True), ((1, 9), "is not valid before", True), ((-300, 25), "expires on", False)],
)
def test_a_bad_validity_period_is_named_until_the_renewal(files, file, days, text, blocking):
    path = getattr(files, file)
    redate(path, *days)
    check = check_of(files)
    (problem,) = check.problems(time.time())
    assert f"{path} {text}" in problem.message
    assert problem.blocking == blocking
    redate(path, -1, 6)
    check.reload()
    assert not list(check.problems(time.time()))


def test_a_wrong_name_a_wrong_ca_and_an_unusable_renewal_are_named(files, tmp_path):
    (problem,) = check_of(files, "replica-2.synod").problems(time.time())
    assert "not valid for 'replica-2.synod'" in problem.message
    check, foreign = check_of(files), CertificateAuthority(tmp_path / "foreign").replica(1, [])
    files.authority.write_bytes(foreign.authority.read_bytes())
    (problem,) = check_of(files).problems(time.time())
    assert "fails verification" in problem.message
    files.key.write_bytes(foreign.key.read_bytes())
    check.reload()
    (problem,) = check.problems(time.time())
    assert "the previous one is in use" in problem.message


def test_an_expired_ca_beside_its_successor_is_no_problem(files):
    successor = files.authority.read_bytes()
    redate(files.authority, -9, -1)
    files.authority.write_bytes(files.authority.read_bytes() + successor)
    assert not list(check_of(files).problems(time.time()))


@pytest.mark.parametrize(("days", "text"), [((-9, -1), "expired on"), ((-300, 25), "expires on")])
def test_a_new_ca_of_the_same_name_does_not_hide_the_one_that_is_still_needed(files, tmp_path, days, text):
    renewed = CertificateAuthority(tmp_path / "new").replica(1, [])
    redate(files.authority, *days)
    both = files.authority.read_bytes() + renewed.authority.read_bytes()
    files.authority.write_bytes(both)
    (problem,) = check_of(files).problems(time.time())
    assert f"{files.authority} {text}" in problem.message
    renewed.authority.write_bytes(both)
    assert not list(check_of(renewed).problems(time.time()))


def test_an_expired_root_above_the_issuing_ca_is_named(files, tmp_path):
    issuing = CertificateAuthority(intermediate_of(files.authority, tmp_path / "issuing")).replica(1, [])
    redate(files.authority, -9, -1)
    issuing.authority.write_bytes(issuing.authority.read_bytes() + files.authority.read_bytes())
    assert any("expired on" in problem.message for problem in check_of(issuing).problems(time.time()))


@pytest.mark.parametrize("days", [(-1, 1), (-15_000, 40_000)])
def test_the_parser_agrees_with_cryptography_and_raises_only_value_errors(files, days):
    redate(files.certificate, *days)
    pem = files.certificate.read_bytes()
    (parsed,), expected = parse_certificates(pem), x509.load_pem_x509_certificate(pem)
    assert parsed[2:4] == (expected.not_valid_before_utc.timestamp(), expected.not_valid_after_utc.timestamp())
    assert expected.issuer.public_bytes().endswith(parsed.issuer)
    rng, der, refused = random.Random(1), ssl.PEM_cert_to_DER_cert(pem.decode()), 0
    for _ in range(1000):
        at = rng.randrange(len(der))
        mutated = der[:at] + rng.randbytes(rng.randrange(3)) + der[at + 1 :]
        try:
            parse_certificates(ssl.DER_cert_to_PEM_cert(mutated).encode())
        except ValueError:
            refused += 1
    assert 0 < refused < 1000
