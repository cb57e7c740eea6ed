"""The helpers that `test_auth` shares with other tests."""

from replica.kv import operations as kv
from replica.kv.auth.records import PASSWORD_SCHEME, Permission, Principal, Proof
from replica.kv.batches import encode_operations, pack_payload
from replica.kv.memory import MemoryStore
from tests.unit.kv.support import Command, Replica, codes, is_bare_put

ROOT, ADA = (Principal(Proof.CERTIFICATE, name).encode() for name in ("root", "ada"))
DENIED, UNKNOWN = kv.Failure.PERMISSION_DENIED, kv.Failure.UNAUTHENTICATED
HASH = f"{PASSWORD_SCHEME}:{'0' * 32}:{'1' * 64}"
PUT = kv.Put(b"a1", b"v")


def run(replica, principal, *operations, session=0, sequence=1, short=True):
    encoded = encode_operations([(1, op.key, op.value) if short and is_bare_put(op) else op for op in operations])
    payload = pack_payload(0, encoded, principal=principal)
    return replica.apply(Command(payload, session, sequence, len(operations)))[0].results()


def secured(store=None):
    """Return a replica at which ada may read and write a* and b*, read r*, and write w*."""
    replica = Replica(MemoryStore() if store is None else store)
    ranges = [("readwrite", b"a", b"b"), ("readwrite", b"b", b"c"), ("read", b"r", b"s"), ("write", b"w", b"x")]
    users = [kv.AddUser("root"), kv.GrantRole("root", "root"), kv.AddUser("ada", HASH)]
    role = [kv.AddRole("app"), *(kv.GrantPermission("app", Permission(*fields)) for fields in ranges)]
    assert set(codes(replica.do(*users, *role, kv.GrantRole("ada", "app"), kv.EnableAuth()))) == {"ok"}
    return replica


def by_password(replica, name="ada"):
    return Principal(Proof.PASSWORD, name, replica.machine.auth.users[name].password_revision).encode()


def by_token(digest, file_token=None):
    return Principal(Proof.TOKEN, digest, file_token=file_token).encode()
