"""Quotas on overlapping prefixes, which are set, lowered and removed while both APIs write against them."""

from collections import Counter, deque
from contextlib import suppress

from replica.client.errors import Conflict, LeaseUnknown, QuotaExceeded
from replica.kv import operations as kv
from replica.kv import quota_operations, quotas
from replica.kv.auth.records import PROTECTED_PREFIX
from replica.kv.execution import Execution
from replica.kv.layout import META
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.kv.operations import SYSTEM_PREFIX
from replica.kv.restore import restore
from replica.rpc import RpcError, Status
from tests.store_simulation.accounts import ROOT
from tests.store_simulation.go_client import GoClient

from .client import Workload
from .journal import require

OWN = b"app/quota/"
TIGHT = (OWN, OWN + b"a", OWN + b"a/", OWN + b"a/x/", OWN + b"b/")
WIDE = (b"", b"app/", b"md/")
"""These count the writes of the other workloads, and are never full."""

KEYS = [prefix + b"%d" % number for prefix in (*TIGHT, PROTECTED_PREFIX + OWN + b"a/") for number in range(3)]
RECLAIMED = b"r"
"""The values of a `ReclaimingTransaction` consist of this, and no others do."""

ALLOWANCE_BYTES = 3000


def _is_under(key, prefix):
    return key.startswith((prefix, PROTECTED_PREFIX + prefix)) and not key.startswith(kv.SYSTEM_PREFIX)


def _recount(items, prefix):
    return sum(len(item.key) + len(item.value) for item in items if _is_under(item.key, prefix))


class Quotas(Workload):
    """Every count equals a recount, and no write grows a prefix beyond its quota, apart from the allowance."""

    tolerated, concurrency, think_s = (Conflict,), 2, 0.1

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self.user = self.user and ROOT
        self.refusals = 0
        self._listings = []
        self._limits = {}
        """By change of a quota, in the order of the log: its revision, and the limits that are in force after it."""
        # Small pages and margins, so that a run meets quotas that are being counted, and both kinds of check.
        quota_operations.COUNTED_KEYS_MAX = random.choice([2, 8, 1024])
        quotas.NEARLY_FULL_BYTES, quotas.ALLOWANCE_BYTES_MIN = random.choice([0, 2000]), ALLOWANCE_BYTES
        self._observe_changes()

    def _observe_changes(self):
        apply = Execution._apply_quota

        def apply_and_record(execution, index, operation):
            result = yield from apply(execution, index, operation)
            history, outcome = execution._history, execution._outcome
            if isinstance(operation, kv.QuotaRead):
                return result
            records = history.quotas.records.values()
            limits = {record.prefix: record.limit_bytes for record in records if record.cursor is None}
            self._limits.setdefault(
                (history.revision, outcome.session, outcome.sequence + index), (history.revision, limits)
            )
            return result

        Execution._apply_quota = apply_and_record

    def on_start(self):
        self._etcd = GoClient(self.cluster, self.random, self.user)

    async def step(self, store):
        try:
            if not self._limits or self.random.random() < 0.15:
                await self._change(store)
            elif self.random.random() < 0.15:
                consistency = self.random.choice(["stale", None])
                self._listings.append(await store.read(kv.ListQuotas(b"", b""), consistency=consistency))
            else:
                await self._write(store)
        except QuotaExceeded as error:
            require(OWN.decode() in error.reason, "quotas", error)
            self.refusals += 1

    async def _change(self, store):
        random = self.random
        if self._limits and random.random() < 0.15:
            await store.remove_quota(random.choice(TIGHT + WIDE))
        else:
            await store.execute(kv.SetQuota(random.choice(WIDE), 1 << 40))
            await store.execute(kv.SetQuota(random.choice(TIGHT), random.randrange(5000)))

    async def _write(self, store):
        random = self.random

        def put(letter=b"v", **options):
            return kv.Put(random.choice(KEYS), letter * random.choice([1, 100, 400, 1300]), **options)

        match random.randrange(8):
            case 0 | 1:
                await store.put_many([(each.key, each.value) for each in (put() for _ in range(random.randint(1, 6)))])
            case 2:
                await store.transaction([], [put(), kv.Delete(random.choice(KEYS)), put(previous=True)])
            case 3:
                prefix = random.choice(TIGHT[2:])
                await store.transaction([], [kv.DeleteRange(prefix, kv.prefix_end(prefix)), put()])
            case 4:
                with suppress(LeaseUnknown):  # a fault may delay the put until the lease has expired
                    await store.execute(put(lease=(await store.execute(kv.GrantLease(1500))).lease))
            case 5:
                await store.execute(kv.ReclaimingTransaction((), (put(RECLAIMED),), (), random.random() < 0.5))
            case _:
                await self._put_by_etcd(put())

    async def _put_by_etcd(self, put):
        try:
            await self._etcd.call("KV/Put", key=put.key, value=put.value)
        except RpcError as error:
            if error.status is Status.RESOURCE_EXHAUSTED and "quota" in error.details():
                raise QuotaExceeded(error.details()) from None

    async def verify(self, store):
        self._verify_history()
        await self.cluster.converge()
        for node in self.cluster.members:
            items = [item for item in node.state.history.stored_items() if not item.key.startswith(SYSTEM_PREFIX)]
            self._verify_counts(node, node.state, items)
        settings = [(META, quotas.KEY, data)] if (data := node.state.history.quotas.canonical()) else []
        restore(restored := MemoryStore(), revision=node.state.revision, pages=[items], settings=settings)
        self._verify_counts("a restore", StateMachine(restored), items)

    def _verify_counts(self, where, machine, items):
        for record in machine.history.quotas.in_order():
            counted = [item for item in items if record.cursor is None or item.key < record.cursor]
            require(record.used_bytes == _recount(counted, record.prefix), "quotas", f"{where} has {record}")

    def _verify_history(self):
        """Replay the ledger with the limits that were in force at each revision."""
        changes = deque(self._limits.values())
        sizes, used, usages, bases, limits = {}, Counter(), [], {}, {}
        for revision, items in enumerate(self.ledger.changes):
            while changes and changes[0][0] < revision:
                _, following = changes.popleft()
                bases |= {each: used[each] for each in following if following[each] != limits.get(each)}
                limits = following
            before = used.copy()
            for item in items:
                size = item.version and len(item.key) + len(item.value)
                used.update({each: size - sizes.get(item.key, 0) for each in TIGHT + WIDE if _is_under(item.key, each)})
                sizes[item.key] = size
            is_reclaiming = any(item.key in KEYS and item.value.startswith(RECLAIMED) for item in items)
            for prefix, limit in limits.items():
                bases[prefix] = min(bases[prefix], before[prefix])
                ceiling = max(limit, bases[prefix]) + ALLOWANCE_BYTES if is_reclaiming else limit
                problem = f"revision {revision} takes {prefix} from {before[prefix]} to {used[prefix]}, over {ceiling}"
                require(used[prefix] <= max(before[prefix], ceiling), "quotas", problem)
            usages.append(used.copy())
        for listing in self._listings:
            for quota in listing.quotas:
                recounted = usages[listing.revision][quota.prefix]
                require(quota.is_counting or quota.used_bytes == recounted, "quotas", f"{quota} is not {recounted}")
