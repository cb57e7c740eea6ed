"""Tests of suspensions, blocks and removals in the state machine."""

import random

import pytest
from msgspec.structs import replace

from replica.access.passwords import hash_token
from replica.kv import operations as kv
from replica.kv.auth.records import SYSTEM_PRINCIPAL, Permission, Token
from replica.kv.auth.state import LEVEL_6_PREFIXES, AuthState
from replica.kv.batches import MalformedOperation, check_operation, encode_operations, validate_batch
from replica.kv.features import LEVEL_5, LEVEL_6, unmet_requirement
from replica.kv.operations import AuthFailure
from replica.kv.settings import setting_records
from tests.support.sweeps import sweep
from tests.unit.kv.auth.auth_support import ADA, DENIED, PUT, ROOT, UNKNOWN, by_token, run, secured
from tests.unit.kv.support import codes

ADDRESS = "eve@example.org"
EVE = f"sso:{ADDRESS}"
ROLES_TTL_S = 100


class Site:
    """A state machine with the roles ``app``, which allows `PUT`, and ``other``. Each sign-in takes a second."""

    def __init__(self, level=LEVEL_6):
        self.replica, self.now = secured(), 0
        self.replica.machine.history.feature_level = level
        self.auth = self.replica.machine.auth
        self.admin(kv.AddRole("other"), kv.GrantPermission("other", Permission("readwrite", b"other")))

    def admin(self, *operations):
        return codes(run(self.replica, ROOT, *operations))[-1]

    def sign_in(self, roles=("app", "other"), *, subject="1", address=ADDRESS, level=LEVEL_6, **changes):
        """Return the login's principal, or None if there is none. Without ``roles``, there is no groups claim."""
        self.now = now = self.now + 1
        digest = hash_token(f"login {now}")
        operation = kv.AddExternalLogin(
            digest, now + 5, "idp", subject, ADDRESS, roles or (), now + ROLES_TTL_S, str(now), now, now
        )
        operation = replace(operation, **changes)
        if level >= LEVEL_6:
            operation = kv.WithProfile(operation, address, roles is not None)
        run(self.replica, SYSTEM_PRINCIPAL, operation)
        return by_token(digest) if digest in self.auth.logins else None

    def new_token(self, creator):
        digest = hash_token(f"token {self.auth.changes}")
        assert codes(run(self.replica, creator, kv.AddOwnToken(digest[:8], digest))) == ["ok"]
        return by_token(digest)

    def put(self, principal):
        return codes(run(self.replica, principal, PUT))[0]


def test_a_sign_in_without_groups_suspends_tokens_and_a_good_one_restores_them_with_its_roles():
    site = Site()
    token = site.new_token(login := site.sign_in())
    child = site.new_token(token)
    assert site.sign_in(None) is None
    assert [site.put(each) for each in (login, token, child)] == [UNKNOWN] * 3
    assert len(site.auth.describe(secrets=False).tokens) == 2
    site.sign_in(("other",))
    assert [site.put(each) for each in (login, token, child)] == [UNKNOWN, DENIED, DENIED]
    site.sign_in()
    assert [site.put(each) for each in (token, child)] == ["ok", "ok"]


def test_a_suspension_creates_no_user_and_does_not_extend_the_roles():
    site = Site()
    site.sign_in(None)
    assert not site.auth.external_users
    token = site.new_token(site.sign_in())
    site.now += ROLES_TTL_S - 2
    site.sign_in(None)
    assert site.put(site.sign_in()) == "ok"
    assert site.put(token) == UNKNOWN


def test_a_block_covers_the_subject_and_the_address_and_outlasts_the_users():
    site = Site()
    logins = [site.sign_in(), site.sign_in(issuer="next")]
    tokens = [*logins, *map(site.new_token, logins)]
    stranger = site.sign_in(subject="2", address="")  # named alike, by an address that is not verified
    assert site.admin(kv.SetBlocked(EVE, True)) == "ok"
    assert [site.put(each) for each in (*tokens, stranger)] == [UNKNOWN] * 4 + ["ok"]
    assert site.admin(kv.AddToken(Token("gift", "a" * 64, user=EVE))) == AuthFailure.BLOCKED
    for _ in range(2):
        attempts = [site.sign_in(subject="new"), site.sign_in(), site.sign_in(level=LEVEL_5), site.sign_in(None)]
        assert [*attempts, site.sign_in(address="new@example.org"), site.sign_in(issuer="next", address="")] == [
            None
        ] * 6
        site.admin(kv.DeleteUser(EVE), kv.DeleteUser(f"{EVE}~2"))
    site.admin(kv.SetBlocked(EVE, False))
    assert not site.auth.restrictions
    assert site.put(site.sign_in()) == "ok"
    assert [site.put(each) for each in tokens] == [UNKNOWN] * 4


def test_an_address_is_blocked_before_its_first_sign_in_and_in_the_names_of_level_5():
    site = Site()
    earlier = [site.sign_in(subject=subject, level=LEVEL_5) for subject in "12"]
    site.admin(kv.SetBlocked("Eve@Example.org", True), kv.SetBlocked("sso:new@example.org", True))
    assert [site.put(each) for each in earlier] == [UNKNOWN] * 2
    assert site.sign_in(subject="3", address="new@example.org") is None
    for name in ("ada", "sso:unknown"):
        assert site.admin(kv.SetBlocked(name, True)) == AuthFailure.USER_UNKNOWN


def test_a_block_after_the_deletion_keeps_out_a_person_whose_address_is_only_in_the_name():
    site = Site()
    site.sign_in(address="")
    site.admin(kv.DeleteUser(EVE), kv.SetBlocked(EVE, True))
    assert site.sign_in(address="") is None
    assert site.put(site.sign_in(subject="2", address="other@example.org")) == "ok"
    site.admin(kv.SetBlocked(ADDRESS, False))
    assert site.put(site.sign_in(address="")) == "ok"


def test_a_deleted_users_name_stays_with_its_restriction():
    site = Site()
    site.sign_in(address="")
    site.admin(kv.SetBlocked(EVE, True), kv.DeleteUser(EVE))
    site.sign_in(subject="2", address="")
    assert list(site.auth.external_users) == [f"{EVE}~2"]
    site.admin(kv.SetBlocked(EVE, False))
    site.sign_in(address="")
    assert site.auth.external_users[EVE].subject == "1"


@pytest.mark.parametrize("removal", [kv.SetRolesRemoved(EVE, ("app",), True), kv.RevokeRole(EVE, "app")])
def test_a_removal_lasts_until_it_is_lifted(removal):
    site = Site()
    token = site.new_token(site.sign_in())
    site.admin(removal)
    assert [site.put(token), site.put(site.sign_in()), site.put(token)] == [DENIED] * 3
    site.admin(kv.DeleteUser(EVE))
    assert [site.put(site.sign_in()), site.put(site.sign_in(subject="new"))] == [DENIED] * 2
    site.admin(kv.SetRolesRemoved(EVE, ("app",), False))
    assert site.put(site.sign_in()) == "ok"


@pytest.mark.parametrize("restriction", [kv.SetRolesRemoved(EVE, ("app",), True), kv.SetBlocked(EVE, True)])
def test_a_restriction_is_lifted_by_the_address_that_the_person_has_now(restriction):
    site, married = Site(), "eve.smith@example.org"
    site.sign_in()
    site.admin(restriction)
    site.sign_in(address=married)
    site.admin(kv.SetRolesRemoved(married, ("app",), False), kv.SetBlocked(married, False))
    assert not site.auth.restrictions
    assert site.put(site.sign_in(address=married)) == "ok"


def test_below_level_6_nothing_is_recorded_that_an_earlier_release_would_not():
    site = Site(LEVEL_5)
    site.sign_in(level=LEVEL_5)
    site.admin(kv.RevokeRole(EVE, "app"))
    assert site.put(site.sign_in(level=LEVEL_5)) == "ok"
    assert not [key for _, key, _ in setting_records(site.replica.machine.store) if key.startswith(LEVEL_6_PREFIXES)]
    assert unmet_requirement([kv.SetBlocked(EVE, True)], LEVEL_5).level == LEVEL_6


def test_only_an_administrator_restricts_people_and_only_a_replica_signs_them_in():
    site = Site()
    sign_in = kv.WithProfile(kv.AddExternalLogin("a" * 64, 5, "idp", "1", "eve", ("app",), 5, "id", 1, 1), "", True)
    operations = kv.SetBlocked(EVE, False), kv.SetRolesRemoved(EVE, (), False), sign_in
    assert codes(run(site.replica, ADA, *operations)) == [DENIED] * 3
    assert site.admin(sign_in) == AuthFailure.EXTERNAL_USER


def test_a_local_name_of_single_sign_on_is_refused_at_admission_and_applied_from_a_log():
    operation = kv.AddUser(EVE)
    with pytest.raises(MalformedOperation, match="single sign-on"):
        check_operation(operation)
    for sent, gateway in ((operation, False), (kv.OnBehalf(ROOT, operation), True)):
        with pytest.raises(MalformedOperation, match="single sign-on"):
            validate_batch(encode_operations([PUT, sent]), 2, gateway=gateway)
    assert validate_batch(encode_operations([kv.Put(b"sso:", b""), kv.AddUser("lasso:")]), 2)
    assert Site().admin(operation) == "ok"


@pytest.mark.parametrize("seed", range(sweep(30)))
def test_a_token_works_exactly_while_its_person_is_admitted(seed):
    """One person with two accounts, in any order of sign-ins and an administrator's changes."""
    rng, site = random.Random(seed), Site()
    blocked = removed = False
    tokens = {"1": [], "2": []}  # those that have not ended for good
    ended, suspended, writers = [], set(), set()

    def end(subjects):
        for subject in subjects:
            ended.extend(tokens[subject])
            tokens[subject] = []

    for _ in range(40):
        subject = rng.choice("12")
        (step,) = rng.choices(["good", "no claim", "no group", "block", "remove", "delete"], [6, 2, 1, 2, 2, 1])
        if step == "good":
            login = site.sign_in(subject=subject)
            assert (login is None) == blocked
            if login:
                tokens[subject].append(site.new_token(login))
                suspended.discard(subject)
                writers = writers - {subject} if removed else writers | {subject}
        elif step == "no claim":
            assert site.sign_in(None, subject=subject) is None
            suspended.add(subject)
        elif step == "no group":
            assert site.sign_in((), subject=subject) is None
            end([subject])
        elif step == "block":
            blocked = not blocked
            assert site.admin(kv.SetBlocked(ADDRESS, blocked)) == "ok"
            end("12")
        elif step == "remove":
            removed = not removed
            assert site.admin(kv.SetRolesRemoved(ADDRESS, ("app",), removed)) == "ok"
            writers.clear()
        else:
            for person in [each for each in site.auth.people() if each.subject == subject]:
                site.admin(kv.DeleteUser(person.name))
            end([subject])
        assert {site.put(each) for each in ended} <= {UNKNOWN}
        for subject, live in tokens.items():
            allowed = "ok" if subject in writers else DENIED
            assert {site.put(each) for each in live} <= {UNKNOWN if subject in suspended else allowed}
    reloaded = AuthState(site.replica.machine.store)
    assert (reloaded.describe_people(0), reloaded.size) == (site.auth.describe_people(0), site.auth.size)
