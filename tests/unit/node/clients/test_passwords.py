"""Tests of password hashing, the limit on attempts, and the limit on audit lines."""

import asyncio
import random
import threading
from contextlib import suppress
from unittest.mock import Mock

import pytest

from replica.access.passwords import hash_password, parse_password_token, password_token, verify_password
from replica.client import Unauthenticated
from replica.kv import operations as kv
from replica.node.clients import password_checks
from replica.node.clients.access import LoginShed, TooManyAttempts
from replica.node.clients.audit import DENIALS_PER_S_MAX, AuditLog
from replica.node.clients.password_checks import FAILURE_INTERVAL_S, FAILURES_MAX, QUEUED_PER_HOST_MAX, PasswordChecker
from synod.console.auth import password_attempts


@pytest.fixture
def hashes(monkeypatch):
    """Replace the hash with a comparison, and return the thread of each call."""
    threads = []
    monkeypatch.setattr(
        password_checks, "verify_password", lambda a, b: threads.append(threading.get_ident()) or a == b
    )
    return threads


@pytest.mark.heavy
def test_a_hash_is_salted_and_matches_only_its_password():
    stored = hash_password("pässword")
    assert stored != hash_password("pässword")
    assert verify_password("pässword", stored)
    assert not verify_password("password", stored)
    assert not verify_password("", "")


def test_any_name_and_password_survive_the_header_and_junk_does_not_raise():
    generator = random.Random(1)
    for _ in range(500):
        name, password = ("".join(generator.choices("a:= é🚀/A", k=generator.randrange(9))) for _ in range(2))
        assert parse_password_token(password_token(name, password)) == (name, password)
        assert len(parse_password_token(f"Basic {name}") or ()) in {0, 2}


async def test_repeated_passwords_are_hashed_once_and_off_the_loop(hashes):
    checker = PasswordChecker(lambda: 0.0)
    attempts = [checker.verify("ada", password, "right", "host") for password in ["right", "outdated"] * 50]
    assert await asyncio.gather(*attempts) == [True, False] * 50
    assert len(hashes) == 2
    assert threading.get_ident() not in hashes


async def test_wrong_passwords_block_one_user_at_one_host_for_a_while(hashes):
    now = 0.0
    checker = PasswordChecker(lambda: now)
    assert await checker.verify("ada", "right", "right", "host")
    for number in range(FAILURES_MAX):
        assert not await checker.verify("ada", str(number), "right", "host")
    with pytest.raises(TooManyAttempts, match="in 10 s"):
        await checker.verify("ada", "right", "right", "host")
    assert len(hashes) == 1 + FAILURES_MAX
    assert await checker.verify("ada", "right", "right", "other")
    assert await checker.verify("bob", "right", "right", "host")
    now += FAILURE_INTERVAL_S
    assert await checker.verify("ada", "right", "right", "host")


async def test_one_host_cannot_fill_the_queue(hashes):
    checker = PasswordChecker()
    flood = [checker.verify(str(number), "wrong", "", "host") for number in range(200)]
    *_, shed, served = await asyncio.gather(*flood, checker.verify("ada", "a", "a", "other"), return_exceptions=True)
    assert (type(shed), served, len(hashes)) == (LoginShed, True, QUEUED_PER_HOST_MAX + 1)


async def test_a_shed_login_may_be_repeated_without_locking_its_user_out(hashes, monkeypatch):
    checker = PasswordChecker(lambda: 0.0)
    with monkeypatch.context() as full:
        full.setattr("replica.node.clients.password_checks.QUEUED_MAX", 0)
        for _ in range(10 * FAILURES_MAX):
            with pytest.raises(LoginShed):
                await checker.verify("ada", "right", "right", "host")
    assert await checker.verify("ada", "right", "right", "host")
    for number in range(FAILURES_MAX):  # its one charge was refunded, and no more
        assert not await checker.verify("ada", str(number), "right", "host")
    with pytest.raises(TooManyAttempts):
        await checker.verify("ada", "one more", "right", "host")


async def test_a_full_queue_lets_no_more_guesses_reach_the_cache_or_the_hash(hashes, monkeypatch):
    now, tested = 0.0, set()
    checker = PasswordChecker(lambda: now)
    assert await checker.verify("ada", "right", "right", "host")
    for interval in range(6):
        monkeypatch.setattr("replica.node.clients.password_checks.QUEUED_MAX", 0 if interval < 3 else 64)
        for guess in map(str, range(100)):
            with suppress(TooManyAttempts):
                with suppress(LoginShed):  # which says that the guess is not the cached password
                    await checker.verify("ada", guess, "right", "host")
                tested.add(guess)
        assert len(tested) == FAILURES_MAX + interval
        with pytest.raises(TooManyAttempts):
            await checker.verify("ada", "right", "right", "host")
        now += FAILURE_INTERVAL_S


def test_a_flood_of_denials_is_counted_but_not_logged_in_full():
    log, metrics, now = Mock(), Mock(access_denied=0), 0.0
    audit = AuditLog(lambda: log, metrics, lambda: now)
    for _ in range(DENIALS_PER_S_MAX + 7):
        audit.record_denial("user ada", "Put", "no")
    now += 1
    audit.flush()
    assert (log.warning.call_count, metrics.access_denied) == (DENIALS_PER_S_MAX + 1, DENIALS_PER_S_MAX + 7)
    assert log.warning.call_args.kwargs["omitted"] == 7


@pytest.mark.parametrize("result", [kv.AuthStatus(0, True, 1, 1), kv.Failed(0, kv.AuthFailure.PASSWORD_REQUIRED, "")])
def test_a_flood_of_logins_fills_no_log_and_hides_no_change(result):
    log = Mock()
    audit = AuditLog(lambda: log, Mock(), lambda: 0.0)
    for operation in [*[kv.AddLogin("0" * 64, 1.0)] * 2 * DENIALS_PER_S_MAX, kv.DeleteUser("ada")]:
        audit.record_applied("user ada", operation, result)
    assert [call.kwargs["action"] for call in log.info.mock_calls[DENIALS_PER_S_MAX:]] == ["DeleteUser"]


async def test_one_console_visitor_never_reaches_the_replicas_limit(hashes):
    now = 0.0
    checker, attempts = PasswordChecker(lambda: now), password_attempts.PasswordAttempts(lambda: now)

    async def sign_in(password, address):
        async with attempts.limit(password_token("ada", password), address):
            if not await checker.verify("ada", password, "right", "console"):
                raise Unauthenticated("wrong")

    while now < 10 * password_attempts.WINDOW_S:
        await asyncio.gather(*(sign_in(f"{now} {guess}", "a") for guess in range(12)), return_exceptions=True)
        await sign_in("right", "b")
        now += 10
    assert len(hashes) == 1 + 10 * password_attempts.FAILURES_MAX
