"""Who may call what: the right that each RPC, operation and route needs, with a harmless sample request."""

from enum import Flag, auto

from replica.kv import operations as kv
from replica.kv.auth.records import Permission, Token
from tests.support.mlflow_routes import READS, WRITES
from tests.unit.console.pages.page_budgets_support import MEDIA_PAGES, PAGES


class Right(Flag):
    NONE = 0
    AUTHENTICATED = auto()
    READ = auto()
    """The keys under ``md/`` and those of the team ``ours``, as for `WRITE`."""
    WRITE = auto()
    LEASES = auto()
    ALL_KEYS = auto()
    ADMIN = auto()
    MAINTAIN = auto()
    """The protected keys of those two stores."""


OPEN, ANY, READ, WRITE, LEASES, ALL_KEYS, ADMIN, MAINTAIN = Right.NONE, *Right
ROOT = ADMIN | ALL_KEYS
OWNER = ANY | READ | WRITE | LEASES

CREDENTIALS = {
    "certificate without a user": OPEN,
    "unknown token": OPEN,
    "expired token": OPEN,
    "revoked file token": OPEN,
    "wrong password": OPEN,
    "blocked person's token": OPEN,
    "suspended person's token": OPEN,
    "user of other keys": ANY | LEASES,
    "member of another team": ANY | LEASES,
    "reading user": ANY | READ | LEASES,
    "reading file token": ANY | READ | ALL_KEYS,
    "password": OWNER,
    "login token": OWNER,
    "certificate": OWNER,
    "prefix token": OWNER,
    "maintainer's plain token": OWNER,
    "maintainer's token": OWNER | MAINTAIN,
    "writing token": OWNER | ALL_KEYS | MAINTAIN,
    "admin prefix token": OWNER | ADMIN,
    "admin token": OWNER | ROOT | MAINTAIN,
    "root's password": OWNER | ROOT | MAINTAIN,
}
"""The rights of each kind of credential. Those that can change least come first."""

KEY, LEASE = b"md/~key", 7
"""The lease holds a key under ``md/``."""

PIN = b".synod-protected/teams/ours/md/~key"

_SIGN_IN = kv.AddExternalLogin("7" * 64, 1.0, "issuer", "subject", "x", (), 1.0, "id", 1.0, 1.0)

OPERATIONS = [
    *((READ, read) for read in (kv.Get(PIN), kv.Range(PIN, PIN + b"z"))),
    (WRITE, kv.Transaction((kv.Compare(PIN, "mod", "=", 0),), (kv.Delete(KEY),), ())),
    *((MAINTAIN, write) for write in (kv.Put(PIN, b"1"), kv.Add(PIN, 1), kv.DeleteRange(PIN, PIN + b"z"))),
    (MAINTAIN, kv.Transaction((), (), (kv.Delete(PIN),))),
    *((READ, read) for read in (kv.Get(KEY), kv.Range(b"md/~", b"md0"), kv.DescribeLease(LEASE, names=True))),
    *((WRITE, write) for write in (kv.Put(KEY, b"1"), kv.Add(KEY, 1), kv.Delete(KEY), kv.DeleteRange(KEY, KEY + b"z"))),
    (WRITE, kv.Transaction((), (), (kv.Delete(KEY),))),
    *(
        (rule, kv.NestedTransaction((kv.Fork(0, True, ()),), (kv.Block(0, False, (kv.Update(key, None, None),)),)))
        for rule, key in ((WRITE, KEY), (MAINTAIN, PIN))
    ),
    (LEASES, kv.GrantLease(600_000)),
    (LEASES, kv.KeepAlive(LEASE)),
    (WRITE, kv.RevokeLease(LEASE)),
    (WRITE, kv.ReleaseClaim(KEY, 1)),
    *((ANY, query) for query in (kv.ListLeases(), kv.GetAuthStatus(), kv.WhoAmI(), kv.AddLogin("1" * 64, 1.0))),
    *(
        (ANY, own)
        for own in (kv.SetOwnPassword(""), kv.ListOwnTokens(), kv.AddOwnToken("x", "3" * 64), kv.RevokeOwnToken("x"))
    ),
    *((ANY, own) for own in (kv.AddSignIn("4" * 64, 1.0), kv.GetSignIn("4" * 64), kv.RemoveSignIn("4" * 64))),
    *((ANY, own) for own in (kv.GetAccount(), kv.RemoveLogin(), kv.WithRoles(kv.AddOwnToken("x", "5" * 64), ("x",)))),
    (ADMIN, kv.Compact(1 << 40)),
    *((READ, read) for read in (kv.ListQuotas(b"md/~", b"md0"), kv.MeasureUsage(b"md/~", b"md0"))),
    *((ALL_KEYS, read) for read in (kv.ListQuotas(b"", b""), kv.MeasureUsage(b"", b""))),
    (WRITE, kv.ReclaimingTransaction((), (), (kv.Delete(KEY),))),
    *((ROOT, change) for change in (kv.SetQuota(b"md/~", 1 << 40), kv.RemoveQuota(b"md/~"))),
    *(
        (ROOT, operation)
        for operation in (
            *(kv.BeginImport(b"x", 1), kv.ImportLeases(b"x", ()), kv.ImportKeys(b"x", 0, ()), kv.FinishImport(b"x", 0)),
            *(kv.AbortImport(), kv.DescribeImport(), kv.DescribeAuth(), kv.ListFileTokens()),
            *(kv.AddUser("x"), kv.SetPassword("x", ""), kv.AddRole("x"), kv.GrantRole("x", "x")),
            *(kv.GrantPermission("x", Permission("read", KEY)), kv.RevokePermission("x", KEY)),
            *(kv.RevokeRole("x", "x"), kv.DeleteRole("x"), kv.DeleteUser("x")),
            *(kv.AddExplicitRole("y"), kv.WithRoles(kv.AddToken(Token("x", "6" * 64)), None)),
            *(kv.DescribeAuthDetails(), kv.SetStrictLeases(strict=False)),
            *(_SIGN_IN, kv.WithProfile(_SIGN_IN, "", True), kv.DescribePeople()),
            *(kv.SetBlocked("x", True), kv.SetRolesRemoved("x", ("x",), True)),
            *(kv.AddToken(Token("x", "2" * 64)), kv.RevokeToken("2" * 64), kv.DisableAuth(), kv.EnableAuth()),
        )
    ),
]
"""What a client can send through `Session/Attach`."""

SERVICES = {
    **dict.fromkeys(("Health/Check", "Health/List", "Health/Watch", "ServerReflection/ServerReflectionInfo"), OPEN),
    **{f"Admin/{name}": ANY for name in ("Status", "Digest", "Metrics", "MeasureLinks", "GetArtifactRoot")},
    **{f"Admin/{name}": ADMIN for name in ("Verify", "TakeSnapshot", "ReplaceMember", "SwitchProtocol", "Yield")},
    **{
        f"Admin/{name}": ADMIN
        for name in ("Drain", "HoldFeatureLevel", "InjectFaults", "RecordBackup", "Settings", "SetRetention")
    },
    "Admin/RecordFindings": ADMIN,
    "Admin/LoginOidc": OPEN,
    "Admin/Backup": ROOT,
    "Admin/SetArtifactRoot": ROOT,
}
"""The other gRPC methods that are not etcd's. Their samples are empty."""

_QUEUE, _LEADER = {"name": b"md/~queue", "lease": LEASE}, {"leader": {"key": KEY, "rev": 1 << 40}}
_NAME, _ROLE = {"name": "x"}, {"role": "x"}

ETCD = {
    "Range": (READ, {"key": KEY}),
    "RangeStream": (READ, {"key": KEY, "range_end": KEY + b"z"}),
    "Put": (WRITE, {"key": KEY}),
    "DeleteRange": (WRITE, {"key": KEY, "range_end": KEY + b"z"}),
    "Txn": (WRITE, {"failure": [{"request_txn": {"success": [{"request_put": {"key": KEY}}]}}]}),
    "Compact": (ADMIN, {"revision": 1 << 40}),
    "Watch": (READ, {"create_request": {"key": KEY}}),
    "Lock": (WRITE, _QUEUE),
    "Unlock": (WRITE, {"key": KEY}),
    "Campaign": (WRITE, _QUEUE),
    **dict.fromkeys(("Proclaim", "Resign"), (WRITE, _LEADER)),
    **dict.fromkeys(("Leader", "Observe"), (READ, {"name": b"md/~held"})),
    "LeaseGrant": (LEASES, {"TTL": 600}),
    "LeaseKeepAlive": (LEASES, {"ID": LEASE}),
    "LeaseTimeToLive": (READ, {"ID": LEASE, "keys": True}),
    "LeaseRevoke": (WRITE, {"ID": LEASE}),
    **{name: (ANY, {}) for name in ("LeaseLeases", "Status", "Downgrade")},
    **{name: (OPEN, {}) for name in ("MemberList", "AuthStatus", "Authenticate")},
    **{f"Member{name}": (ADMIN, {}) for name in ("Add", "Remove", "Update", "Promote")},
    **{name: (ADMIN, {}) for name in ("Defragment", "MoveLeader", "UserList", "RoleList")},
    "Alarm": (ADMIN, {"action": "DEACTIVATE", "alarm": "NOSPACE"}),
    **{name: (ALL_KEYS, {}) for name in ("Hash", "HashKV")},
    "UserGet": (ADMIN, _NAME),
    "RoleGet": (ADMIN, _ROLE),
    **dict.fromkeys(("UserAdd", "UserChangePassword", "UserRevokeRole", "UserDelete", "RoleAdd"), (ROOT, _NAME)),
    "RoleGrantPermission": (ROOT, _NAME | {"perm": {"key": KEY}}),
    **dict.fromkeys(("UserGrantRole", "RoleRevokePermission", "RoleDelete"), (ROOT, _ROLE)),
    **{name: (ROOT, {}) for name in ("Snapshot", "AuthDisable", "AuthEnable")},
}
"""For gRPC and JSON alike."""

ETCD_PAGES = {"/metrics": ANY, **dict.fromkeys(("/version", "/health", "/livez", "/readyz"), OPEN)}

MLFLOW = dict.fromkeys(READS, READ) | dict.fromkeys(WRITES, WRITE)
MLFLOW |= dict.fromkeys(("GET /api/3.0/mlflow/server-info", "GET /version", "GET /health"), OPEN)
MLFLOW["DELETE /api/synod/files/team"] = ROOT

WEBHOOKS = {
    "POST webhooks": MAINTAIN,
    "GET webhooks": READ,
    "GET webhooks/{webhook_id}": READ,
    "PATCH webhooks/{webhook_id}": MAINTAIN,
    "POST webhooks/{webhook_id}/test": MAINTAIN,
    "DELETE webhooks/{webhook_id}": MAINTAIN,
}

CONSOLE = {
    **{f"GET {route}": (READ, url or route) for route, url in (PAGES | MEDIA_PAGES).items()},
    **{f"GET {route}": (READ, route) for route in ("/live", "/live.json")},
    "GET /cluster": (ANY, "/cluster"),
    **{f"GET {route}": (OPEN, route) for route in ("/", "/ready", "/sign-in", "/plotly.js", "/figure-frame")},
    "GET /static": (OPEN, "/static/console.css"),
    "POST /change/{id:int}/{what}": (WRITE, "/change/{run}/tag"),
    "POST /change/{id:int}/purge": (WRITE, "/change/{spare}/purge"),
    "POST /change/runs/{what}": (WRITE, "/change/runs/rename"),
    **{f"POST {route}": (WRITE, route) for route in ("/change/views/save", "/change/views/delete")},
    "GET /account": (READ, "/account"),
    "GET /account/synod-ca.pem": (OPEN, "/account/synod-ca.pem"),
    "GET /account/{what}": (READ, "/account/tokens"),
    "POST /account/{what}": (READ, "/account/revoke"),
    "POST /sign-in": (READ, "/sign-in"),
    "POST /sign-out": (OPEN, "/sign-out"),
}

MAINTENANCE = {
    "POST protect": (MAINTAIN, "/change/0/protect"),
    "POST a protected alias": (MAINTAIN, "/change/{model}/model-alias"),
}
"""The forms that need a maintainer, for the protected alias ``production``."""
