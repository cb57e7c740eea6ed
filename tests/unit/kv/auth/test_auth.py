"""Tests of access control in the state machine."""

import random
from itertools import product

import pytest

from replica.kv import operations as kv
from replica.kv.auth import changes
from replica.kv.auth.records import (
    GATEWAY_PRINCIPAL,
    SYSTEM_PRINCIPAL,
    KeyRanges,
    Permission,
    Token,
)
from replica.kv.auth.rights import denial, has_full_access
from replica.kv.auth.state import PREFIX, read_auth
from replica.kv.batches import (
    MalformedOperation,
    encode_operations,
    pack_payload,
    split_payload,
    unpack,
    validate_batch,
)
from replica.kv.fingerprints import fingerprint_of
from replica.kv.layout import META
from replica.kv.memory import MemoryStore
from replica.kv.operations import AuthFailure
from replica.kv.restore import restore
from tests.unit.kv.auth.auth_support import ADA, DENIED, HASH, PUT, ROOT, UNKNOWN, by_password, by_token, run, secured
from tests.unit.kv.support import Command, Replica, codes

DIGEST = "d" * 64


@pytest.mark.parametrize(
    ("operation", "code"),
    [
        (kv.Put(b"w", b""), "ok"),
        (kv.Put(b"r", b""), DENIED),
        (kv.Put(b"c", b""), DENIED),
        (kv.Put(b"w", b"", previous=True), DENIED),
        (kv.Delete(b"w", if_revision=1), DENIED),
        (kv.Add(b"w", 1), DENIED),
        (kv.Get(b"w"), DENIED),
        (kv.Range(b"a", b"c"), "ok"),
        (kv.Range(b"a", b"s"), DENIED),
        (kv.DeleteRange(b"w", b"x"), "ok"),
        (kv.DeleteRange(b"w", b"x", previous=True), DENIED),
        (kv.Transaction((kv.Compare(b"r", "exists", "=", 0),), (PUT,)), "ok"),
        (kv.Transaction((), (PUT,), (kv.Get(b"z"),)), DENIED),
        (kv.Compact(0), DENIED),
        (kv.DescribeImport(), DENIED),
        (kv.GrantRole("ada", "root"), DENIED),
        (kv.DescribeAuth(), DENIED),
        (kv.DisableAuth(), DENIED),
    ],
)
def test_a_user_has_the_same_rights_directly_and_through_a_gateway(operation, code):
    assert codes(run(secured(), ADA, operation)) == [code]
    assert codes(run(secured(), GATEWAY_PRINCIPAL, kv.OnBehalf(ADA, operation))) == [code]
    assert codes(run(secured(), GATEWAY_PRINCIPAL, operation)) == [UNKNOWN]


@pytest.mark.parametrize("short", [True, False])
def test_only_the_forbidden_puts_of_a_batch_fail(short):
    replica = secured()
    puts = [kv.Put(key, b"") for key in (b"a", b"m", b"w")]
    assert codes(run(replica, ADA, *puts, short=short)) == ["ok", DENIED, "ok"]
    assert codes(run(replica, b"", *puts, short=short)) == [UNKNOWN] * 3
    assert replica.machine.revision == 2


def test_a_gateways_authorized_puts_take_the_fast_path_and_no_others_do():
    replica = secured()
    puts = [kv.OnBehalf(ADA, kv.Put(b"w", b"")), kv.OnBehalf(ROOT, kv.Put(b"z", b""))]
    (outcome,) = replica.apply(Command(pack_payload(0, encode_operations(puts)), 0, 1, 2))
    assert outcome.first_revision == 1
    for last, code in ((kv.OnBehalf(ADA, kv.Put(b"z", b"")), DENIED), (kv.OnBehalf(b"", PUT), UNKNOWN), (PUT, UNKNOWN)):
        assert codes(run(replica, GATEWAY_PRINCIPAL, *puts, last)) == ["ok", "ok", code]


def test_a_change_holds_for_the_rest_of_its_own_batch():
    replica = secured()
    put = kv.OnBehalf(ADA, PUT)
    assert codes(run(replica, ROOT, put, kv.RevokeRole("ada", "app"), put, kv.DisableAuth())) == [
        "ok",
        "ok",
        DENIED,
        "ok",
    ]
    assert codes(replica.do(PUT, kv.EnableAuth(), PUT)) == ["ok", "ok", UNKNOWN]


def test_a_retry_keeps_its_verdict_and_its_reads_are_checked_again():
    replica = secured()
    session = replica.one(kv.OpenSession(b"n"), system=True).session
    batch = (PUT, kv.Put(b"z", b""), kv.Get(b"a1"))
    assert codes(run(replica, ADA, *batch, session=session)) == ["ok", DENIED, "ok"]
    run(replica, ROOT, kv.RevokePermission("app", b"a", b"b"), kv.GrantPermission("app", Permission("write", b"z")))
    assert codes(run(replica, ADA, *batch, session=session)) == ["ok", DENIED, DENIED]
    assert replica.machine.revision == 1


def test_a_session_serves_only_its_owner_also_after_a_restart(store):
    replica = secured(store)
    session = replica.one(kv.OpenSession(b"n"), system=True).session
    recorded = run(replica, ROOT, kv.Transaction((), (kv.Get(b"z"),)), session=session)
    replica.restart()
    assert codes(run(replica, ADA, PUT, session=session)) == [kv.Failure.SESSION_UNKNOWN]
    assert codes(run(replica, b"", PUT, session=session)) == [UNKNOWN]
    assert run(replica, ROOT, kv.Transaction((), ()), session=session) == recorded


def test_a_lease_needs_access_to_all_its_keys():
    replica = secured()
    run(replica, ROOT, kv.GrantLease(1000, 7), *(kv.Put(key, b"", 7) for key in (b"a", b"m", b"w")))
    attempts = (kv.KeepAlive(7), kv.DescribeLease(7, True), kv.Put(b"b", b"", 7), kv.RevokeLease(7))
    assert codes(run(replica, ADA, *attempts)) == ["ok", DENIED, DENIED, DENIED]
    run(replica, ROOT, kv.Put(b"m", b"detached"))
    assert codes(run(replica, ADA, *attempts)) == ["ok", DENIED, "ok", "ok"]


def test_checking_a_lease_takes_one_seek_per_range(monkeypatch):
    replica = secured()
    run(replica, ROOT, kv.GrantLease(1000, 7), *(kv.Put(b"a%d" % number, b"", 7) for number in range(500)))
    keys_of, seeks = replica.machine.leases.keys_of, []
    monkeypatch.setattr(replica.machine.leases, "keys_of", lambda *at: seeks.append(at) or keys_of(*at))
    assert codes(run(replica, ADA, kv.Put(b"b", b"", 7))) == ["ok"]
    assert seeks == [(7, b"", 1), (7, b"c", 1)]


def test_the_cluster_overrides_a_token_file():
    replica, entry = secured(), Token("ci", DIGEST, "admin", (b"a",))
    principal = by_token(DIGEST, entry)
    assert codes(run(replica, principal, PUT, kv.AddRole("wider"))) == ["ok", DENIED]
    run(replica, ROOT, kv.AddToken(Token("ci", DIGEST, "read")))
    assert codes(run(replica, principal, PUT)) == [DENIED]
    assert (
        codes(run(replica, ROOT, kv.RevokeToken(DIGEST), kv.AddToken(entry), kv.DisableAuth()))[1]
        == AuthFailure.TOKEN_REVOKED
    )
    assert codes(run(replica, principal, PUT)) == [UNKNOWN]


def test_no_credential_of_a_deleted_user_serves_its_namesake():
    replica = secured()
    principals = [by_password(replica), by_token(DIGEST), by_token("e" * 64)]
    run(replica, principals[0], kv.AddLogin(DIGEST, 1.0))
    run(replica, ROOT, kv.AddToken(Token("laptop", "e" * 64, user="ada")))
    puts = [kv.OnBehalf(principal, PUT) for principal in principals]
    assert codes(replica.do(*puts)) == ["ok"] * 3
    run(replica, ROOT, kv.DeleteUser("ada"), kv.AddUser("ada", HASH), kv.GrantRole("ada", "app"))
    assert codes(replica.do(*puts)) == [UNKNOWN] * 3


def test_a_user_with_many_logins_evicts_only_its_own(monkeypatch):
    monkeypatch.setattr(changes, "LOGINS_MAX", 4)
    replica = secured()
    run(replica, ROOT, kv.SetPassword("root", HASH))
    run(replica, by_password(replica, "root"), kv.AddLogin(DIGEST, 1.0))
    run(replica, by_password(replica), *(kv.AddLogin(str(number) * 64, 1.0) for number in range(9)))
    assert sorted(digest[0] for digest in replica.machine.auth.logins) == ["6", "7", "8", "d"]


@pytest.mark.parametrize(
    ("operation", "code"),
    [
        (kv.AddUser("ada"), AuthFailure.USER_EXISTS),
        (kv.AddRole("app"), AuthFailure.ROLE_EXISTS),
        (kv.SetPassword("bob", HASH), AuthFailure.USER_UNKNOWN),
        (kv.GrantRole("ada", "other"), AuthFailure.ROLE_UNKNOWN),
        (kv.RevokeRole("ada", "root"), AuthFailure.ROLE_NOT_GRANTED),
        (kv.RevokePermission("app", b"a", b"c"), AuthFailure.PERMISSION_NOT_GRANTED),
        (kv.GrantPermission("app", Permission("read", b"b", b"a")), AuthFailure.EMPTY_RANGE),
        (kv.GrantPermission("app", Permission("read", bytes(changes.STATE_BYTES_MAX))), AuthFailure.FULL),
        (kv.DeleteUser("root"), AuthFailure.ROOT_REQUIRED),
        (kv.RevokeRole("root", "root"), AuthFailure.ROOT_REQUIRED),
        (kv.AddLogin(DIGEST, 1.0), AuthFailure.PASSWORD_REQUIRED),
        (kv.SetPassword("ada", "plain text"), kv.Failure.INVALID),
    ],
)
def test_a_refused_change_changes_nothing(operation, code):
    replica = secured()
    before = replica.machine.digest().digest
    assert codes(run(replica, ROOT, operation)) == [code]
    assert replica.machine.digest().digest == before


def test_digests_fingerprints_and_restores_cover_the_auth_state():
    first, second, restored = secured(), secured(), MemoryStore()
    for replica, name in ((first, "one"), (second, "two")):
        run(replica, ROOT, kv.AddRole(name), kv.RevokeToken(DIGEST))
        replica.restart()
    assert first.machine.digest() != second.machine.digest()
    assert fingerprint_of(first.machine.store) != fingerprint_of(second.machine.store)
    records = first.machine.store.scan(META, PREFIX, kv.prefix_end(PREFIX))
    restore(restored, revision=0, pages=(), settings=[(META, *record) for record in records])
    assert read_auth(restored) == read_auth(first.machine.store)
    assert codes(Replica(restored).do(PUT, kv.OnBehalf(ADA, PUT))) == [UNKNOWN, "ok"]


def test_only_gateways_name_principals_and_a_split_batch_keeps_its_own():
    with pytest.raises(MalformedOperation):
        validate_batch(encode_operations([kv.OnBehalf(ROOT, PUT)]), 1)
    parts = split_payload(pack_payload(0, encode_operations([PUT] * 2), principal=ADA), 1)
    assert [unpack(payload).principal for _, _, payload in parts] == [ADA] * 2


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(5))
def test_results_do_not_depend_on_restarts_caches_or_encodings(seed, monkeypatch):
    monkeypatch.setattr(changes, "LOGINS_MAX", 2)
    choose = random.Random(seed).choice
    steady, restarting = secured(), secured()
    principals = [b"", b"junk", ADA, ROOT, SYSTEM_PRINCIPAL, by_password(steady), *(by_token(c * 64) for c in "012")]

    def operation():
        user, role, key, digest = (
            choose(["ada", "bob"]),
            choose(["app", "x"]),
            choose([b"a", b"z"]),
            choose("01234") * 64,
        )
        return choose([
            kv.Put(key, b""), kv.Put(key, b"", 1), kv.GrantLease(9, 1), kv.RevokeLease(1), kv.DescribeAuth(),
            kv.AddUser(user), kv.DeleteUser("bob"), kv.AddRole(role), kv.DeleteRole(role), kv.GrantRole(user, role),
            kv.GrantPermission(role, Permission("write", key)), kv.RevokePermission(role, key), kv.EnableAuth(),
            kv.DisableAuth(), kv.AddLogin(digest, 1.0), kv.AddToken(Token("t", digest, user=user)),
        ])  # fmt: skip

    for _ in range(200):
        principal, batch = choose(principals), [operation() for _ in range(choose([1, 3]))]
        if choose([False, False, True]):
            principal, batch = GATEWAY_PRINCIPAL, [kv.OnBehalf(principal, wrapped) for wrapped in batch]
        assert run(steady, principal, *batch) == run(restarting, principal, *batch, short=False)
        restarting.restart()
        assert steady.machine.auth.size == restarting.machine.auth.size
    assert steady.machine.digest() == restarting.machine.digest()


def test_the_fast_path_allows_nothing_that_the_rules_deny():
    rights, generator = secured().machine.auth.resolve(ADA), random.Random(1)
    keys = [b"a", b"a1", b"b", b"bz", b"c", b"r", b"w"]
    simple = [make(key) for key in keys for make in (kv.Get, kv.Delete, lambda key: kv.Put(key, b"", previous=True))]
    simple += [kind(b"a", last) for last in (b"b", b"c", b"d", b"") for kind in (kv.Range, kv.DeleteRange)]
    allowed = 0
    for _ in range(2000):
        condition = kv.Compare(generator.choice(keys), "exists", "=", 1)
        transaction = kv.Transaction((condition,), (generator.choice(simple),), (generator.choice(simple),))
        batch = [transaction, generator.choice([*simple, kv.RevokePermission("app", b"a")])]
        if has_full_access(rights, batch):
            allowed += 1
            assert not any(denial(rights, operation, None) for operation in batch)
    assert allowed > 100


def test_merged_ranges_agree_with_their_intervals():
    generator = random.Random(1)
    keys = [bytes([number]) for number in range(1, 9)]
    intervals = [(first, last) for first, last in product(keys, [*keys, b""]) if not last or first < last]

    def within(first, last):
        return {key for key in keys if first <= key and (not last or key < last)}

    for _ in range(200):
        granted = generator.sample(intervals, generator.randrange(5))
        ranges, permitted = KeyRanges.union(granted), set().union(*(within(*ends) for ends in granted))
        assert set(filter(ranges.contains, keys)) == permitted
        assert all(ranges.covers(*ends) == (within(*ends) <= permitted) for ends in intervals)
        batch = generator.sample(keys, 3)
        assert ranges.contains_all(batch) == permitted.issuperset(batch)


@pytest.mark.parametrize(("level", "shown"), [(7, "the key b'z' is"), (8, "the key 'z' is")])
def test_a_denial_shows_its_key_as_text_once_all_replicas_do(level, shown):
    replica = secured()
    replica.machine.history.feature_level = level
    assert run(replica, ADA, kv.Put(b"z", b""))[0].message.startswith(shown)
