"""Tests of users' own passwords and tokens in the state machine."""

import random

import pytest

from replica.kv import operations as kv
from replica.kv.auth import own_tokens
from replica.kv.auth.records import KeyRanges, Token
from replica.kv.features import LEVEL_3, LEVEL_4, unmet_requirement
from replica.kv.operations import AuthFailure
from tests.unit.kv.auth.auth_support import ADA, DENIED, HASH, ROOT, UNKNOWN, by_password, by_token, run, secured
from tests.unit.kv.support import codes

LOGIN, FIRST, SECOND, THIRD = (character * 64 for character in "0123")


def can(replica, digest):
    """Return the outcomes of reading a1 and b1, and of writing them."""
    operations = kv.Get(b"a1"), kv.Get(b"b1"), kv.Put(b"a1", b""), kv.Put(b"b1", b"")
    return codes(run(replica, by_token(digest), *operations))


def test_only_the_old_password_changes_the_password():
    replica, change = secured(), kv.SetOwnPassword(HASH.replace("1", "2").replace("scrypt-25-8-2", "scrypt-15-8-1"))
    old = by_password(replica)
    run(replica, old, kv.AddLogin(LOGIN, 9.0), kv.AddOwnToken("kept", FIRST))
    for principal in (ADA, by_token(LOGIN), by_token(FIRST)):
        assert codes(run(replica, principal, change)) == [AuthFailure.PASSWORD_REQUIRED]
    assert codes(run(replica, old, kv.SetOwnPassword(""), change, change)) == [
        AuthFailure.PASSWORD_REQUIRED,
        "ok",
        UNKNOWN,
    ]
    assert replica.machine.auth.users["ada"].password_hash == change.password_hash
    assert (can(replica, LOGIN), can(replica, FIRST)) == ([UNKNOWN] * 4, ["ok"] * 4)


def test_a_token_has_no_more_rights_than_its_creator_has_now():
    replica = secured()
    run(replica, by_password(replica), kv.AddOwnToken("a", FIRST, prefixes=(b"a", b"z")))
    run(replica, by_token(FIRST), kv.AddOwnToken("all", SECOND), kv.AddOwnToken("reader", THIRD, read_only=True))
    assert can(replica, FIRST) == can(replica, SECOND) == ["ok", DENIED, "ok", DENIED]
    assert can(replica, THIRD) == ["ok", DENIED, DENIED, DENIED]
    assert codes(run(replica, by_token(FIRST), kv.Put(b"z", b""))) == [DENIED]
    run(replica, ROOT, kv.RevokeRole("ada", "app"))
    assert can(replica, SECOND) == [DENIED] * 4


def test_a_limited_token_of_an_administrator_administers_nothing():
    replica = secured()
    run(replica, ROOT, kv.AddOwnToken("full", FIRST), kv.AddOwnToken("reader", SECOND, read_only=True))
    run(replica, by_token(SECOND), kv.AddOwnToken("again", THIRD))
    outcomes = [codes(run(replica, by_token(digest), kv.AddRole(digest))) for digest in (FIRST, SECOND, THIRD)]
    assert outcomes == [["ok"], [DENIED], [DENIED]]


@pytest.mark.parametrize(
    "ending", [kv.RevokeToken(LOGIN), kv.SetPassword("ada", HASH), kv.DeleteUser("ada"), kv.RevokeToken(FIRST)]
)
def test_a_token_ends_with_the_token_that_created_it(ending):
    replica = secured()
    run(replica, by_password(replica), kv.AddLogin(LOGIN, 9.0))
    outliving = kv.AddOwnToken("long", FIRST, 10.0)
    assert codes(run(replica, by_token(LOGIN), outliving, kv.AddOwnToken("child", FIRST))) == [
        AuthFailure.PASSWORD_REQUIRED,
        "ok",
    ]
    run(replica, by_token(FIRST), kv.AddOwnToken("grandchild", SECOND))
    assert (can(replica, SECOND), replica.machine.auth.expiry_of(SECOND)) == (["ok"] * 4, 9.0)
    run(replica, ROOT, ending, kv.AddUser("ada"), kv.GrantRole("ada", "app"))
    assert can(replica, SECOND) == [UNKNOWN] * 4
    assert not replica.machine.auth.describe(secrets=False).tokens


def test_who_may_create_and_revoke():
    replica = secured()
    run(replica, ROOT, kv.AddToken(Token("service", LOGIN, "write")), kv.AddUser("bob", HASH))
    add = kv.AddOwnToken("first", FIRST)
    assert codes(run(replica, ADA, add)) == [AuthFailure.PASSWORD_REQUIRED]
    assert codes(run(replica, by_token(LOGIN), add)) == [AuthFailure.USER_REQUIRED]
    run(replica, by_password(replica), add, kv.AddOwnToken("second", SECOND))
    taken = kv.AddOwnToken("mine", FIRST), kv.AddOwnToken("mine", LOGIN), kv.AddLogin(FIRST, 9.0)
    assert codes(run(replica, by_password(replica, "bob"), *taken, kv.RevokeOwnToken("first"))) == [
        *[AuthFailure.TOKEN_EXISTS] * 3,
        AuthFailure.TOKEN_UNKNOWN,
    ]
    assert run(replica, by_password(replica, "bob"), kv.ListOwnTokens())[0].records.tokens == ()
    assert codes(run(replica, ROOT, kv.AddToken(Token("wider", FIRST, "admin")))) == [AuthFailure.TOKEN_EXISTS]
    revocations = kv.RevokeOwnToken("second"), kv.RevokeOwnToken("first")
    assert codes(run(replica, by_token(FIRST), *revocations)) == [AuthFailure.PASSWORD_REQUIRED, "ok"]
    assert [token.name for token in run(replica, ADA, kv.ListOwnTokens())[0].records.tokens] == ["second"]


def test_tokens_are_limited_and_revoked_ones_take_no_space(monkeypatch):
    replica = secured()
    ada, size = by_password(replica), replica.machine.auth.size
    names = [f"{number:064x}" for number in range(own_tokens.TOKENS_MAX + 1)]
    assert codes(run(replica, ada, *(kv.AddOwnToken(name, name) for name in names)))[-2:] == ["ok", AuthFailure.FULL]
    run(replica, ada, *map(kv.RevokeOwnToken, names))
    assert replica.machine.auth.size == size
    monkeypatch.setattr(own_tokens, "BYTES_MAX", 10)
    assert codes(run(replica, ada, kv.AddOwnToken("one", FIRST))) == [AuthFailure.FULL]


def test_a_sign_in_is_no_credential_and_only_its_holder_removes_it():
    replica = secured()
    ada, exists = by_password(replica), kv.GetSignIn(FIRST)
    run(replica, ada, kv.AddSignIn(FIRST, 9.0), kv.AddLogin(LOGIN, 9.0))
    assert can(replica, FIRST) == [UNKNOWN] * 4
    run(replica, ROOT, kv.RemoveSignIn(FIRST))
    run(replica, ada, kv.RemoveSignIn(LOGIN))
    assert sorted(replica.machine.auth.logins) == [LOGIN, FIRST]
    results = run(replica, by_token(LOGIN), exists, kv.GetSignIn(LOGIN), kv.RemoveSignIn(FIRST), exists)
    assert [getattr(result, "code", "") for result in results] == ["", AuthFailure.TOKEN_UNKNOWN] * 2


def test_the_operations_need_their_feature_level():
    for operation in (
        kv.SetOwnPassword(HASH),
        kv.AddOwnToken("x", FIRST),
        kv.RevokeOwnToken("x"),
        kv.ListOwnTokens(),
        kv.AddSignIn(FIRST, 9.0),
        kv.RemoveSignIn(FIRST),
        kv.GetSignIn(FIRST),
    ):
        assert unmet_requirement([operation], LEVEL_3).level == LEVEL_4


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(3))
def test_a_restarted_replica_agrees_and_no_token_exceeds_its_parent(seed):
    choose = random.Random(seed).choice
    steady, restarting = secured(), secured()
    digests = [character * 64 for character in "012345"]
    for _ in range(200):
        digest, name = choose(digests), choose("wxyz")
        principal = choose([ROOT, by_password(steady), *map(by_token, digests)])
        add = kv.AddOwnToken(name, digest, choose([None, 5.0]), choose([False, True]), choose([(), (b"a",), (b"b",)]))
        operation = choose(
            [
                add,
                add,
                add,
                kv.RevokeOwnToken(name),
                kv.AddLogin(digest, 9.0),
                kv.ListOwnTokens(),
                kv.SetOwnPassword(HASH),
            ]
        )
        assert run(steady, principal, operation) == run(restarting, principal, operation)
        restarting.restart()
        auth = steady.machine.auth
        for token in filter(auth.is_live, auth.own_tokens.records()):
            if token.parent:
                child, parent = auth.resolve(by_token(token.digest)), auth.resolve(by_token(token.parent))
                assert all(parent.writable.covers(*ends) for ends in child.writable.intervals)
                assert all(parent.readable.covers(*ends) for ends in child.readable.intervals)
    assert steady.machine.digest() == restarting.machine.digest()


def test_an_intersection_has_the_keys_of_both_sets():
    generator = random.Random(1)
    keys = [bytes([number]) for number in range(1, 8)]
    intervals = [(first, last) for first in (b"", *keys) for last in (*keys, b"") if not last or first < last]
    for _ in range(300):
        one, other = (KeyRanges.union(generator.sample(intervals, generator.randrange(4))) for _ in range(2))
        both = one.intersection(other)
        assert [both.contains(key) for key in keys] == [one.contains(key) and other.contains(key) for key in keys]
