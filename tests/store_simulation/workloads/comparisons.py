"""Every kind of comparison, through both APIs, while the compared keys are written and deleted as a range."""

import operator

from replica.client.errors import Compacted
from replica.kv.operations import Compare, KeyValue, Put, Unchanged
from replica.rpc import RpcError

from .etcd import OFFSET, TTL_S, EtcdWorkload
from .journal import WATCHED, require

PREFIX, END = WATCHED + b"compared/", WATCHED + b"compared0"
KEYS = [PREFIX + b"%d" % number for number in range(3)]
VALUES = [b"", b"a", b"b"]
VERDICT = b"verdict"
ABSENT = KeyValue(b"", b"", 0, 0, 0)

RELATIONS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}
ETCD_RELATIONS = {"=": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER"}
FIELDS = {"value": "value", "version": "version", "create": "create_revision", "mod": "mod_revision", "lease": "lease"}


class Comparisons(EtcdWorkload):
    """Both branches write their name, so the ledger shows the state that each transaction has seen."""

    tolerated, concurrency, think_s = (RpcError, Compacted), 3, 0.25

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self._verdicts, self._deletions = [], []

    async def step(self, store):
        steps = [self._write, self._write, self._delete, self._compare, self._compare_in_etcd, self._compare_in_etcd]
        await self.random.choice(steps)(store)

    async def _write(self, _store):
        kind = self.random.choice(["plain", "plain", "lease", "ignore_lease", "ignore_value"])
        put = {"key": self.random.choice(KEYS), "value": self.random.choice(VALUES)}
        if kind == "lease":
            put["lease"] = (await self.call("Lease/LeaseGrant", TTL=TTL_S)).ID
        elif kind != "plain":
            put |= {kind: True, "value": b""}
        await self.call("KV/Put", **put)

    async def _delete(self, store):
        if self.random.random() < 0.5:
            deleted = await store.delete_range(PREFIX)
            self._deletions.append((deleted.revision, deleted.count))
        else:
            deleted = await self.call("KV/DeleteRange", key=PREFIX, range_end=END, prev_kv=self.random.random() < 0.5)
            self._deletions.append((deleted.header.revision - OFFSET, deleted.deleted))

    def _draw(self, targets):
        target, relation = self.random.choice(targets), self.random.choice(list(RELATIONS))
        recent = max(0, self.ledger.acknowledged - self.random.randrange(8))
        operand = self.random.choice({"value": VALUES, "create": [0, recent], "mod": [0, recent]}.get(target, [0, 1]))
        return self.random.choice(KEYS), target, relation, operand

    async def _compare(self, store):
        key, target, relation, operand = self._draw(["value", "version", "create", "mod", "exists", "unchanged"])
        since = self.ledger.acknowledged

        def holds(revision):
            if target == "unchanged":
                return not self.ledger.items(PREFIX, since + 1, revision)
            item = self.ledger.get(key, revision)
            if item is None and target == "value":
                return relation == "!="
            actual = item is not None if target == "exists" else getattr(item or ABSENT, FIELDS[target])
            return RELATIONS[relation](actual, operand)

        condition = Unchanged(PREFIX, END, since) if target == "unchanged" else Compare(key, target, relation, operand)
        done = await store.transaction([condition], [Put(VERDICT, b"True")], [Put(VERDICT, b"False")])
        self._verdicts.append((condition, holds, done.revision, done.succeeded))

    async def _compare_in_etcd(self, _store):
        key, target, relation, operand = self._draw(list(FIELDS))
        key, range_end = self.random.choice([(key, b""), (PREFIX, END)])

        def holds(revision):
            items = self.ledger.range(key, revision)
            offset = OFFSET if items and target in {"create", "mod"} else 0
            values = [getattr(item, FIELDS[target]) for item in items or [ABSENT]]
            all_hold = all(RELATIONS[relation](value + offset if offset else value, operand) for value in values)
            return all_hold and (bool(items) or target != "value")

        compare = {"key": key, "range_end": range_end, "target": target.upper(), "result": ETCD_RELATIONS[relation]}
        success, failure = ([{"request_put": {"key": VERDICT, "value": value}}] for value in (b"True", b"False"))
        request = {"compare": [compare | {FIELDS[target]: operand}], "success": success, "failure": failure}
        is_nested = self.random.random() < 0.3
        done = await self.call("KV/Txn", **({"success": [{"request_txn": request}]} if is_nested else request))
        succeeded = (done.responses[0].response_txn if is_nested else done).succeeded
        self._verdicts.append((request["compare"], holds, done.header.revision - OFFSET, succeeded))

    async def verify(self, store):
        ledger = self.ledger
        for condition, holds, revision, succeeded in self._verdicts:
            found = [str(holds(revision - 1)), str(succeeded), ledger.changes[revision][0].value.decode()]
            require(len(set(found)) == 1, "comparisons", f"{condition} at {revision}: due, reported, written {found}")
        for revision, count in self._deletions:
            before = len(ledger.range(PREFIX, revision - bool(count)))
            is_whole = before == count and not ledger.range(PREFIX, revision)
            require(is_whole, "atomicity", f"a deletion at {revision} reported {count} of {before} keys")
