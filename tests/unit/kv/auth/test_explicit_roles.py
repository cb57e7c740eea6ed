"""Tests of explicit roles in the state machine: no token has one unless it was created with it."""

import pytest

from replica.kv import operations as kv
from replica.kv.auth.records import Permission, Token
from replica.kv.features import LEVEL_4, LEVEL_5, unmet_requirement
from replica.kv.operations import AuthFailure
from tests.unit.kv.auth.auth_support import ADA, DENIED, ROOT, UNKNOWN, by_password, by_token, run, secured
from tests.unit.kv.support import codes

LOGIN, OWN, NAMED, CHILD, OTHER = (character * 64 for character in "01234")
LEAD = ("lead",)


def promote(replica):
    role = kv.AddExplicitRole("lead"), kv.GrantPermission("lead", Permission("readwrite", b"pin"))
    assert codes(run(replica, ROOT, *role, kv.GrantRole("ada", "lead"))) == ["ok"] * 3
    return replica


def leads(replica, principal):
    ordinary, protected = codes(run(replica, principal, kv.Put(b"a", b""), kv.Put(b"pin", b"")))
    assert ordinary == "ok"
    return protected == "ok"


def create_tokens(replica, wrap=lambda operation: operation):
    own = run(replica, by_password(replica), wrap(kv.AddLogin(LOGIN, 9.0)), wrap(kv.AddOwnToken("own", OWN)))
    named = run(replica, ROOT, wrap(kv.AddToken(Token("named", NAMED, user="ada"))))
    assert codes([*own, *named]) == ["ok"] * 3
    return [by_token(digest) for digest in (LOGIN, OWN, NAMED)]


def test_a_promotion_reaches_the_password_and_the_certificate_but_no_token():
    replica = secured()
    tokens = create_tokens(replica, lambda operation: kv.WithRoles(operation, None))
    promote(replica)
    assert [leads(replica, each) for each in (by_password(replica), ADA, *tokens)] == [True, True, False, False, False]


@pytest.mark.parametrize("digest", [LOGIN, OWN, NAMED])
def test_a_lesser_token_obtains_no_greater_one(digest):
    replica = promote(secured())
    create_tokens(replica)
    attempts = {
        kv.WithRoles(kv.AddOwnToken("x", OTHER), LEAD): AuthFailure.ROLE_NOT_GRANTED,
        kv.WithRoles(kv.AddLogin(OTHER, 9.0), None): AuthFailure.PASSWORD_REQUIRED,
        kv.WithRoles(kv.AddToken(Token("x", OTHER, user="ada")), LEAD): DENIED,
        kv.WithRoles(kv.AddOwnToken("child", CHILD), None): "ok",
    }
    assert codes(run(replica, by_token(digest), *attempts)) == list(attempts.values())
    assert [leads(replica, by_token(each)) for each in (digest, CHILD)] == [False, False]
    widen = kv.WithRoles(kv.AddToken(Token("named", digest, user="ada")), LEAD)
    assert codes(run(replica, ROOT, widen)) == [AuthFailure.TOKEN_EXISTS]


def test_a_token_keeps_a_role_while_its_user_does_and_passes_it_on_only_by_name():
    replica = promote(secured())
    tokens = create_tokens(replica, lambda operation: kv.WithRoles(operation, LEAD))
    run(replica, by_token(OWN), kv.AddOwnToken("plain", OTHER), kv.WithRoles(kv.AddOwnToken("child", CHILD), LEAD))
    tokens.append(by_token(CHILD))
    assert all(leads(replica, each) for each in tokens)
    assert not leads(replica, by_token(OTHER))
    (account,) = run(replica, by_token(OTHER), kv.GetAccount())
    assert (account.explicit_roles, account.token_roles) == ((), {"child": LEAD, "own": LEAD})
    run(replica, ROOT, kv.RevokeRole("ada", "lead"))
    assert not any(leads(replica, each) for each in tokens)
    run(replica, ROOT, kv.DeleteRole("lead"))
    promote(replica)
    assert not any(leads(replica, each) for each in tokens)


def test_a_revoked_digest_that_is_registered_again_has_lost_its_roles():
    replica = promote(secured())
    create_tokens(replica, lambda operation: kv.WithRoles(operation, LEAD))
    run(replica, by_password(replica), kv.RevokeOwnToken("own"), kv.AddOwnToken("own", OWN))
    assert not leads(replica, by_token(OWN))


def test_logging_out_ends_only_that_login():
    replica = secured()
    login, *tokens = create_tokens(replica)
    run(replica, by_password(replica), kv.AddLogin(OTHER, 9.0))
    assert codes(run(replica, login, kv.RemoveLogin(), kv.Get(b"a"))) == ["ok", UNKNOWN]
    for principal in (*tokens, by_password(replica)):
        assert codes(run(replica, principal, kv.RemoveLogin(), kv.Get(b"a"))) == [AuthFailure.TOKEN_UNKNOWN, "ok"]
    assert codes(run(replica, by_token(OTHER), kv.Get(b"a"))) == ["ok"]


def test_an_explicit_role_needs_level_5_and_is_never_root():
    assert unmet_requirement([kv.AddExplicitRole("lead")], LEVEL_4).level == LEVEL_5
    assert codes(run(secured(), ROOT, kv.AddExplicitRole("root"))) == [AuthFailure.ROLE_EXISTS]
