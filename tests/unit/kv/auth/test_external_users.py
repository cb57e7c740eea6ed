"""Tests of an identity provider's users in the state machine."""

import pytest
from msgspec.structs import replace

from replica.kv import operations as kv
from replica.kv.auth.records import SYSTEM_PRINCIPAL, Principal, Proof, Token
from replica.kv.operations import AuthFailure
from tests.unit.kv.auth.auth_support import ADA, DENIED, HASH, PUT, ROOT, UNKNOWN, by_token, run, secured
from tests.unit.kv.support import codes

OWN, NAMED = "a" * 64, "b" * 64


def login_at(now):
    return by_token(f"{now:064}")


def sign_in(replica, now, sender=SYSTEM_PRINCIPAL, **changes):
    """Sign in with roles that last for 100 s, and return the outcome."""
    operation = kv.AddExternalLogin(f"{now:064}", now + 5, "idp", "1", "eve", ("app",), now + 100, str(now), now, now)
    return codes(run(replica, sender, replace(operation, **changes)))[0]


def test_a_user_is_keyed_by_issuer_and_subject_and_is_never_root_or_a_local_user():
    replica = secured()
    run(replica, ROOT, kv.AddRole("root"), kv.AddUser("sso:eve", HASH))
    before = dict(replica.machine.auth.users)
    sign_in(replica, 1, roles=("app", "root", "missing"))
    sign_in(replica, 2, subject="2")
    sign_in(replica, 3, issuer="other")
    sign_in(replica, 4, subject="2", name="root")
    accounts = [run(replica, login_at(now), kv.GetAccount())[0] for now in (1, 2, 3, 4)]
    assert [each.user for each in accounts] == ["sso:eve~2", "sso:eve~3", "sso:eve~4", "sso:eve~3"]
    assert {each.roles for each in accounts} == {("app",)}
    assert before.items() <= replica.machine.auth.users.items()


def test_only_a_verified_id_token_acts_as_the_user_or_gives_it_roles():
    replica = secured()
    assert [sign_in(replica, 1, sender) for sender in (ADA, ROOT)] == [DENIED, AuthFailure.EXTERNAL_USER]
    assert sign_in(replica, 1, roles=()) == AuthFailure.ROLE_NOT_GRANTED
    assert not replica.machine.auth.external_users
    sign_in(replica, 1)
    changes = kv.GrantRole("sso:eve", "root"), kv.SetPassword("sso:eve", HASH)
    assert codes(run(replica, ROOT, *changes)) == [AuthFailure.EXTERNAL_USER] * 2
    assert codes(run(replica, Principal(Proof.CERTIFICATE, "sso:eve").encode(), PUT)) == [UNKNOWN]


def test_a_request_may_be_repeated_but_an_id_token_works_once_and_in_order():
    replica = secured()
    assert [sign_in(replica, 5), sign_in(replica, 5), sign_in(replica, 6, issued_at=5)] == ["ok"] * 3
    assert [sign_in(replica, 5, digest=OWN), sign_in(replica, 4)] == [AuthFailure.TOKEN_REVOKED] * 2


@pytest.mark.parametrize("ending", ["expiry", "no group", "deletion"])
def test_tokens_last_through_renewals_and_no_later_sign_in_revives_them(ending):
    replica = secured()
    sign_in(replica, 1)
    run(replica, login_at(1), kv.AddOwnToken("job", OWN), kv.RemoveLogin())
    run(replica, ROOT, kv.AddToken(Token("named", NAMED, user="sso:eve")))
    sign_in(replica, 100)
    sign_in(replica, 199)
    tokens = by_token(OWN), by_token(NAMED), login_at(199)
    assert [codes(run(replica, each, PUT)) for each in tokens] == [["ok"]] * 3
    if ending == "no group":
        sign_in(replica, 200, roles=())
    if ending == "deletion":
        run(replica, ROOT, kv.DeleteUser("sso:eve"))
    assert sign_in(replica, 299 if ending == "expiry" else 201) == "ok"
    assert [codes(run(replica, each, PUT)) for each in tokens] == [[UNKNOWN]] * 3
