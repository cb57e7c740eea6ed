"""Builds the response to an etcd transaction from the history, after the transaction has been applied.

The history has every key's state before and after the transaction. No key is written twice in a transaction, so those
two states suffice to show each operation the effects of the earlier ones.
"""

from __future__ import annotations

from functools import cached_property
from itertools import groupby
from typing import Final

from google.protobuf.message import Message

from replica.kv.history import History
from replica.kv.operations import KeyValue, NestedTransacted, Put
from replica.kv.steps import Steps
from replica.wire.etcd import rpc_pb2 as pb

from .range_reads import KeySet, add_previous, check_intact, range_response
from .ranges import Interval, interval_of, resolve_revision, to_etcd_kv, to_etcd_revision
from .responses import Body, MemoryTracker
from .transactions import Leaf, Node, ParsedTransaction, to_write

_RESPONSES: Final = pb.TxnResponse.RESPONSES_FIELD_NUMBER


class TransactionResponse:
    """Encodes the responses of the operations on a transaction's path. Its steps raise `RpcError` or `Compacted`."""

    def __init__(
        self, history: History, memory: MemoryTracker, parsed: ParsedTransaction, done: NestedTransacted
    ) -> None:
        self._history = history
        self._memory = memory
        self._root = parsed.root
        self._outcomes = done.outcomes
        self._revision = done.revision
        self._changed = done.changed
        self._writes_done = 0
        """The number of writes whose responses have been encoded."""
        self._visible_revision = done.revision - done.changed
        """The revision as the next operation sees it: the transaction's own from its first change on."""

    @cached_property
    def _writes(self) -> list[tuple[Interval, Put | pb.PutRequest | None]]:
        return [
            (interval_of(leaf.key, leaf.range_end), None)
            if isinstance(leaf, pb.DeleteRangeRequest)
            else (interval_of(leaf.key, b""), leaf)
            for leaf in self._root.leaves(self._outcomes)
            if not isinstance(leaf, pb.RangeRequest)
        ]

    def encode(self, header: pb.ResponseHeader, kind: type[Message]) -> Steps[Body]:
        """Encode the `TxnResponse`, or for another ``kind`` the response to the transaction's only operation."""
        if kind is pb.TxnResponse:
            return (yield from self._transaction(self._root, header))
        return (yield from self._step(self._root.success[0], header))[1]

    def _transaction(self, node: Node, header: pb.ResponseHeader) -> Steps[Body]:
        succeeded = bool(self._outcomes[node.fork])
        body = Body(pb.TxnResponse(header=header, succeeded=succeeded))
        for kind, steps in groupby(node.success if succeeded else node.failure, type):
            if kind is Put:
                body.add(self._plain_puts(len(list(steps))))
                continue
            for step in steps:
                response = Body()
                response.add_message(*(yield from self._step(step, None)))
                body.add_message(_RESPONSES, response)
                yield 2 + len(self._writes) // 8
        return body

    def _plain_puts(self, count: int) -> bytes:
        """Encode the responses to consecutive puts without options, which are all alike."""
        self._writes_done += count
        self._visible_revision = self._revision
        response = pb.ResponseOp(response_put=pb.PutResponse(header=self._header()))
        encoded = pb.TxnResponse(responses=[response]).SerializeToString() * count
        self._memory.add(len(encoded))
        return encoded

    def _step(self, leaf: Leaf | Node, header: pb.ResponseHeader | None) -> Steps[tuple[int, Body]]:
        """Return the field of `ResponseOp` that answers the operation, and its content."""
        if isinstance(leaf, Node):
            return pb.ResponseOp.RESPONSE_TXN_FIELD_NUMBER, (yield from self._transaction(leaf, pb.ResponseHeader()))
        if isinstance(leaf, pb.DeleteRangeRequest):
            return pb.ResponseOp.RESPONSE_DELETE_RANGE_FIELD_NUMBER, (yield from self._delete(leaf, header))
        if isinstance(leaf, pb.RangeRequest):
            interval = interval_of(leaf.key, leaf.range_end)
            if leaf.revision > 0:
                keys = KeySet(self._history, interval, resolve_revision(self._history, leaf.revision))
            else:
                keys = yield from self._visible_keys(interval)
            body = yield from range_response(keys, leaf, self._header(), self._memory)
            return pb.ResponseOp.RESPONSE_RANGE_FIELD_NUMBER, body
        before: list[KeyValue] = []
        if isinstance(leaf, pb.PutRequest) and leaf.prev_kv:
            keys = yield from self._visible_keys(interval_of(leaf.key, b""))
            before = keys.single_item()
        self._writes_done += 1
        self._visible_revision = self._revision
        body = Body(pb.PutResponse(header=header or self._header(), prev_kv=to_etcd_kv(before[0]) if before else None))
        self._memory.add(body.size)
        return pb.ResponseOp.RESPONSE_PUT_FIELD_NUMBER, body

    def _delete(self, leaf: pb.DeleteRangeRequest, header: pb.ResponseHeader | None) -> Steps[Body]:
        keys = yield from self._visible_keys(interval_of(leaf.key, leaf.range_end))
        deleted = yield from keys.count()
        self._writes_done += 1
        if deleted:
            self._visible_revision = self._revision
        body = Body(pb.DeleteRangeResponse(header=self._header() if header is None else header, deleted=deleted))
        if leaf.prev_kv:
            yield from add_previous(keys, body, self._memory)
        return body

    def _visible_keys(self, interval: Interval) -> Steps[KeySet]:
        """Return the interval as the next operation sees it."""
        history = self._history
        touching = [index for index, (written, _) in enumerate(self._writes) if written.overlaps(interval)]
        if not self._changed or not touching or touching[-1] < self._writes_done:
            return KeySet(history, interval, self._revision)
        check_intact(history, self._revision - 1)
        removed: list[Interval] = []
        found: dict[bytes, KeyValue] = {}
        for written, put in self._writes[: self._writes_done]:
            if put is None:
                removed.append(written)
                found = {key: each for key, each in found.items() if not written.contains(key)}
            elif interval.contains(put.key):
                before = found.get(put.key)
                if before is None and not any(gap.contains(put.key) for gap in removed):
                    before = history.at(put.key, self._revision - 1)
                found[put.key] = self._apply_put(put, before)
                yield history.meter.take()
        return KeySet(history, interval, self._revision - 1, removed, list(found.values()))

    def _apply_put(self, put: Put | pb.PutRequest, before: KeyValue | None) -> KeyValue:
        """Return the key's state after a put. The history may lack it, if a later nested transaction deleted it."""
        before = before or KeyValue(put.key, b"", self._revision, 0, 0)
        write = put if isinstance(put, Put) else to_write(put)
        write = write if isinstance(write, Put) else write.to_put(before)
        return KeyValue(put.key, write.value, before.create_revision, self._revision, before.version + 1, write.lease)

    def _header(self) -> pb.ResponseHeader:
        return pb.ResponseHeader(revision=to_etcd_revision(self._visible_revision) or 1)
