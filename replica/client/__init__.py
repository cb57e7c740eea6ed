"""Python client for the key-value store, with a synchronous and an asyncio API.

    import synod

    with synod.connect("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003") as store:
        store.put("message", "hello")
        store.get("message").value                      # b"hello"

`connect_async` is the asyncio equivalent. Every error is either `NotCommitted` (no effect) or `Indefinite` (the
operation may have taken effect).

The client runs inside applications, so it imports no server code: only `replica.wire`, `replica.rpc` and the operation
types of `replica.kv`; never the node, storage, consensus or simulation packages, nor lmdb, uvloop or prometheus_client.
"""

from replica.client.auth import AsyncAuth
from replica.client.coordination.leases import AsyncLease
from replica.client.coordination.locks import AsyncElection, AsyncLock
from replica.client.errors import (
    AuthChangeFailed,
    Closed,
    Compacted,
    ConditionFailed,
    Conflict,
    FutureRevision,
    Importing,
    Indefinite,
    InvalidArgument,
    LeadershipLost,
    LeaseExists,
    LeaseLost,
    LeaseUnknown,
    LockLost,
    MaybeCommitted,
    NotAcquired,
    NotANumber,
    NotCommitted,
    Overloaded,
    PermissionDenied,
    QuotaExceeded,
    Refused,
    ResultForgotten,
    SessionLost,
    StorageFull,
    SynodError,
    TooLarge,
    Unauthenticated,
    Unavailable,
    Unsupported,
    WrongCluster,
)
from replica.client.options import Options
from replica.client.quotas import PrefixUsage
from replica.client.ranges import AsyncRange
from replica.client.session.connection import Waiter
from replica.client.status import ReplicaStatus
from replica.client.store import AsyncStore, connect_async
from replica.client.sync.auth import Auth
from replica.client.sync.locks import Election, Lease, Lock
from replica.client.sync.ranges import RangeIterator
from replica.client.sync.store import Store, connect
from replica.client.sync.transaction import SyncTransaction
from replica.client.sync.watch import Watch
from replica.client.transaction import AsyncTransaction
from replica.client.watches.watch import AsyncWatch
from replica.kv.operations import (
    Add,
    Added,
    Compare,
    Delete,
    Deleted,
    DeleteRange,
    Get,
    KeyValue,
    LeaseDescribed,
    Put,
    Quota,
    Range,
    Ranged,
    Transacted,
    Unchanged,
    WatchBatch,
    WatchEvent,
    Written,
)

__all__ = [
    # connecting
    "connect",
    "connect_async",
    "Store",
    "AsyncStore",
    "Options",
    "SyncTransaction",
    "AsyncTransaction",
    "RangeIterator",
    "AsyncRange",
    "ReplicaStatus",
    "Waiter",
    # watches, leases, locks and elections
    "Watch",
    "AsyncWatch",
    "Lease",
    "AsyncLease",
    "Lock",
    "AsyncLock",
    "Election",
    "AsyncElection",
    # access control
    "AsyncAuth",
    "Auth",
    # results
    "KeyValue",
    "Quota",
    "PrefixUsage",
    "Written",
    "Deleted",
    "Added",
    "Ranged",
    "Transacted",
    "WatchBatch",
    "WatchEvent",
    "LeaseDescribed",
    # operations and conditions
    "Put",
    "Get",
    "Range",
    "Delete",
    "DeleteRange",
    "Add",
    "Compare",
    "Unchanged",
    # errors
    "AuthChangeFailed",
    "SynodError",
    "NotCommitted",
    "Unavailable",
    "Overloaded",
    "StorageFull",
    "QuotaExceeded",
    "InvalidArgument",
    "TooLarge",
    "NotANumber",
    "Unsupported",
    "ConditionFailed",
    "Conflict",
    "Compacted",
    "NotAcquired",
    "LeaseUnknown",
    "LeaseExists",
    "LeaseLost",
    "LockLost",
    "LeadershipLost",
    "FutureRevision",
    "WrongCluster",
    "Unauthenticated",
    "PermissionDenied",
    "Closed",
    "Refused",
    "Importing",
    "Indefinite",
    "MaybeCommitted",
    "SessionLost",
    "ResultForgotten",
]
