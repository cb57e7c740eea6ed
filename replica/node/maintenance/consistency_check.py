"""Cross-replica consistency check: compares hashes (fingerprints) of all members' states, periodically or on request.

1. *Prepare.* The initiator (the leader, else the lowest reachable member) sends all members a unique id, the *mark*.
2. With a total order, it then proposes the mark as a no-op command. Each replica applies it at the same position,
   checkpoints, and computes a fingerprint (`replica.kv.fingerprints`) in the background while it continues to serve.
   Per-key fingerprints need no mark, because they record which parts are comparable.
3. *Collect.* The initiator compares the fingerprints. If they differ, further rounds narrow the difference down to the
   first affected revision.
4. *Report.* All members receive the result. A replica that contradicts a majority has diverged, and stops serving
   permanently. Without a majority, the differing replicas raise an alarm and continue.

A member that is down, slow or on another release is left out, and reported as such.
"""

from __future__ import annotations

import asyncio
import os
import time
from functools import partial
from itertools import islice
from typing import Final, TypeAlias

import msgspec

from replica import __version__
from replica.consensus.interface import Footprint, Reject
from replica.kv.batches import encode_operations, pack_payload
from replica.kv.fingerprints import (
    FINGERPRINT_VERSION,
    KEYS_PER_PAUSE,
    Difference,
    Fingerprint,
    KeyedSums,
    compare,
    revision_range,
)
from replica.kv.layout import CorruptState
from replica.kv.operations import SYSTEM_PREFIX, Get
from replica.node.cluster.links import PeerLinks
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.persistence.scans import ScanCancelled, ViewScan
from replica.node.persistence.snapshots import Snapshotter
from replica.storage.errors import StorageError, UnreadableRecord
from replica.transport import Unanswered

from .quarantine import Quarantine

MARK_TIMEOUT_S: Final = 30.0
"""How long a replica waits for an announced mark to be applied."""

REQUEST_TIMEOUT_S: Final = 5.0
"""Timeout of the requests that need no computation."""

FINGERPRINT_TIMEOUT_S: Final = 3600.0
"""Timeout for a peer's fingerprint, whose cost grows with its state."""

PAUSE_S: Final = 0.0002
"""A fingerprint of registers sleeps this long between groups of keys."""

LAST_REGISTER: Final = b"\xff" * 512
"""Sorts after every key."""

ROUNDS_MAX: Final = 5
"""Maximum number of narrowing rounds. Each splits the differing range into `PARTS`."""

MARK_KEY: Final = SYSTEM_PREFIX + b"compare"
"""The key that the mark reads. It is never written."""


LOCAL_VERSION: Final = f"{FINGERPRINT_VERSION}/{__version__}"
"""Only replicas of the same release are compared: states may differ between releases in ways that no client sees."""


OTHER_RELEASE: Final = "it runs another release"
"""How the error of a member begins that is left out for that reason."""


class CheckFailed(Exception):
    """The check could not be run."""


class Prepare(msgspec.Struct, frozen=True, tag="prepare"):
    """Requests a fingerprint of the revisions ``first`` to ``last`` (0, 0: all) when ``mark`` is applied."""

    mark: bytes
    first: int = 0
    last: int = 0


class Collect(msgspec.Struct, frozen=True, tag="collect"):
    """Fetches the fingerprint that was prepared for ``mark``."""

    mark: bytes


class CheckResult(msgspec.Struct, frozen=True, tag="finding"):
    """The result of a check, which is sent to all members."""

    members: tuple[int, ...]
    position: int
    """The log position of the comparison."""
    differing: tuple[int, ...] = msgspec.field(default=(), name="apart")
    """Members that differ from others."""
    diverged: tuple[int, ...] = msgspec.field(default=(), name="outvoted")
    """Members that contradict a majority."""
    where: str = ""
    """Describes where the difference starts."""
    compared: int = 0
    """Parts of the state that at least two members had at the same version."""
    parts: int = 0
    """The total number of parts."""

    def describe(self, replica: int) -> str:
        """Describe how ``replica`` differs; empty if it does not."""
        if replica not in self.differing:
            return ""
        others = [each for each in self.members if each != replica and each not in self.diverged]
        names = ", ".join(map(str, others if self.diverged else [each for each in self.differing if each != replica]))
        return f"replica {replica} differs from {names}, {self.where} (compared at {self.position})"


Request: TypeAlias = Prepare | Collect | CheckResult

_encode = msgspec.msgpack.Encoder().encode
_fingerprints: Final = msgspec.msgpack.Decoder(Fingerprint)


class ConsistencyChecker:
    """Initiates consistency checks, and takes part in those of other members."""

    def __init__(
        self, engine: Engine, disk: ReplicaStorage, snapshots: Snapshotter, links: PeerLinks, quarantine: Quarantine
    ) -> None:
        self._engine = engine
        self._disk = disk
        self._snapshots = snapshots
        self._links = links
        self._quarantine = quarantine
        self._pending: dict[bytes, asyncio.Future[Fingerprint]] = {}
        self._lock = asyncio.Lock()
        self.result: CheckResult | None = None
        """The latest result that this replica received."""
        self.seconds = 0.0
        """Duration of the latest check that this replica initiated."""

    # -------------------------------------------------------------------------------------------------------- initiator

    @property
    def is_initiator(self) -> bool:
        """Whether this replica is the one to start periodic checks."""
        engine = self._engine
        if len(engine.driver.configuration.replicas) < 2:
            return False
        if engine.driver.capabilities.routing != "leader":
            peers = self._links.transport.peers()
            up = [each for each in engine.driver.configuration.replicas if each in peers and peers[each].connected]
            return engine.config.replica <= min(up, default=0)
        status = engine.driver.status()
        return status.accepting and status.leader == engine.config.replica

    async def check(self) -> tuple[CheckResult, dict[int, Fingerprint | str]]:
        """Compare all members. Return the result, and each one's fingerprint or error. Raises `CheckFailed`."""
        async with self._lock:
            began = time.monotonic()
            members = self._engine.driver.configuration.replicas
            answers = await self._round(members, 0, 0)
            found = {each: answer for each, answer in answers.items() if isinstance(answer, Fingerprint)}
            difference = compare(found, len(members))
            where = await self._locate(members, found, difference) if difference.differing else ""
            result = CheckResult(
                members=members,
                position=max((each.position for each in found.values()), default=0),
                differing=difference.differing,
                diverged=difference.diverged,
                where=where,
                compared=difference.compared,
                parts=max((len(each.content_sums) for each in found.values()), default=0),
            )
            await asyncio.gather(*(self._send(member, result) for member in members), return_exceptions=True)
            self.seconds = time.monotonic() - began
            return result, answers

    async def _locate(self, members: tuple[int, ...], found: dict[int, Fingerprint], difference: Difference) -> str:
        """Narrow down where the states differ, and describe it."""
        one = found[difference.differing[0]]
        if not one.width:
            return "in keys that have the same version"
        first, last = 0, min(each.revision for each in found.values())
        if len({each.revision for each in found.values()}) == 1:
            span = revision_range(one, difference.part)
            if span is None:
                return "in its sessions or leases"
            first, last = span[0], min(span[1], last)
        for _ in range(ROUNDS_MAX):
            if first >= last:
                break
            try:
                again = await self._round(members, first, last)
            except CheckFailed:
                break  # still report the difference
            closer = {each: answer for each, answer in again.items() if isinstance(answer, Fingerprint)}
            difference = compare(closer, len(members))
            span = revision_range(next(iter(closer.values())), difference.part) if difference.part >= 0 else None
            if span is None:
                break  # it was overwritten meanwhile, or a member dropped out
            first, last = span[0], min(span[1], last)
        return f"from revision {first} on" if first >= last else f"from a revision between {first} and {last} on"

    async def _round(self, members: tuple[int, ...], first: int, last: int) -> dict[int, Fingerprint | str]:
        """Collect each member's fingerprint or error."""
        # The acknowledgement field is unused outside sessions, so a random one makes the payload unique.
        payload = pack_payload(int.from_bytes(os.urandom(7), "big"), encode_operations([Get(MARK_KEY)]))
        prepare = Prepare(payload, first, last)
        ready = await asyncio.gather(*(self._send(member, prepare) for member in members), return_exceptions=True)
        problems = {
            member: str(each) for member, each in zip(members, ready, strict=True) if isinstance(each, Exception)
        }
        if self._engine.state.ordered is not None:
            await self._propose(payload)
        asked = [member for member in members if member not in problems]
        found = await asyncio.gather(
            *(self._send(member, Collect(payload)) for member in asked), return_exceptions=True
        )
        answers: dict[int, Fingerprint | str] = dict(problems)
        for member, answer in zip(asked, found, strict=True):
            if isinstance(answer, BaseException):
                answers[member] = str(answer)
                continue
            try:
                fingerprint = _fingerprints.decode(answer)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                answers[member] = f"{OTHER_RELEASE}, whose fingerprints cannot be read: {error}"
                continue
            if fingerprint.version == LOCAL_VERSION:
                answers[member] = fingerprint
            else:
                answers[member] = f"{OTHER_RELEASE}, whose fingerprints have version {fingerprint.version}"
        return dict(sorted(answers.items()))

    async def _propose(self, payload: bytes) -> None:
        decided: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def done(outcome: bytes | Reject) -> None:
            if decided.done():
                return
            if isinstance(outcome, Reject):
                decided.set_exception(CheckFailed(f"this replica cannot propose: {outcome.reason}"))
            else:
                decided.set_result(None)

        self._engine.loop.propose_payload(payload, 1, done, Footprint((MARK_KEY,), ()))
        try:
            async with asyncio.timeout(MARK_TIMEOUT_S):
                await decided
        except TimeoutError:
            raise CheckFailed(f"nothing was decided within {MARK_TIMEOUT_S:g} s") from None

    async def _send(self, member: int, request: Request) -> bytes:
        """Send a request to a member, which may be this replica. Raises `Unanswered`."""
        if member == self._engine.config.replica:
            return await self.handle_request(request)
        timeout_s = FINGERPRINT_TIMEOUT_S if isinstance(request, Collect) else REQUEST_TIMEOUT_S
        return await self._links.transport.ask(member, _encode(request), timeout_s=timeout_s)

    # ------------------------------------------------------------------------------------------------------ participant

    async def handle_request(self, request: Request) -> bytes:
        """Return the encoded reply to a request of a member, which may be this one. Raises `Unanswered`."""
        match request:
            case Prepare():
                self._prepare(request)
                return b""
            case Collect(mark=mark):
                return await self._collect(mark)
            case CheckResult():
                self._handle_result(request)
                return b""

    def _prepare(self, request: Prepare) -> None:
        engine = self._engine
        if engine.availability.reason:
            raise Unanswered(engine.availability.reason)
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Fingerprint] = loop.create_future()
        self._pending[request.mark] = future
        loop.call_later(MARK_TIMEOUT_S, self._expire, request.mark, future)
        if not engine.state.has_snapshots:
            engine.spawn(self._read_registers(future))
        elif engine.state.ordered is None:
            self._take(future, request)
        else:
            engine.loop.applier.marks[request.mark] = partial(self._take, future, request)

    def _take(self, future: asyncio.Future[Fingerprint], request: Prepare) -> None:
        """Start computing the fingerprint of the currently applied state."""
        engine = self._engine
        self._snapshots.checkpointer.commit()
        if engine.loop.halted:
            return
        compute = partial(engine.state.fingerprint, first=request.first, last=request.last)
        task = ViewScan(self._disk.storage, compute, engine.log.warning)

        async def work() -> None:
            try:
                found = await self._snapshots.scans.run_concurrently(task, task.run)
            except ScanCancelled:
                future.set_exception(Unanswered("its state was replaced meanwhile"))
            except CorruptState as error:
                engine.fail(error)
                future.set_exception(Unanswered("its state is damaged"))
            except StorageError as error:
                engine.log.warning("no fingerprint", problem=str(error))
                future.set_exception(Unanswered(str(error)))
            except Exception as error:
                # This is no evidence of corruption, and must not stop the replica.
                engine.log.error("no fingerprint", exc_info=error)
                future.set_exception(Unanswered(f"it failed to compute a fingerprint: {error}"))
            else:
                future.set_result(found)

        engine.spawn(work())

    async def _read_registers(self, future: asyncio.Future[Fingerprint]) -> None:
        """Fingerprint the registers in small steps: they are in the log, which only this thread may read."""
        driver = self._engine.driver
        if driver.spec.registers is None:
            future.set_exception(Unanswered(f"the registers of protocol {driver.spec.name!r} cannot be compared"))
            return
        table, split = driver.spec.registers
        sums = KeyedSums()
        try:
            records = self._disk.storage.log.reader(driver.spec).scan(table, b"", LAST_REGISTER)
            while some := list(islice(records, KEYS_PER_PAUSE)):
                for key, record in some:
                    sums.add(key, *split(record))
                await asyncio.sleep(PAUSE_S)
        except UnreadableRecord as error:
            future.set_exception(Unanswered(str(error)))
        else:
            future.set_result(sums.fingerprint())

    def _expire(self, mark: bytes, future: asyncio.Future[Fingerprint]) -> None:
        """Drop a fingerprint whose mark was not applied, or that was not collected, in time."""
        if self._engine.loop.applier.marks.pop(mark, None) is not None:
            future.set_exception(Unanswered(f"it did not apply the mark within {MARK_TIMEOUT_S:g} s"))
        if future.done():
            self._pending.pop(mark, None)
            future.exception()
        else:
            asyncio.get_running_loop().call_later(MARK_TIMEOUT_S, self._expire, mark, future)

    async def _collect(self, mark: bytes) -> bytes:
        future = self._pending.get(mark)
        if future is None:
            raise Unanswered("it knows of no such comparison: it restarted meanwhile, or took too long")
        try:
            return _encode(msgspec.structs.replace(await asyncio.shield(future), version=LOCAL_VERSION))
        finally:
            self._pending.pop(mark, None)

    def _handle_result(self, result: CheckResult) -> None:
        engine = self._engine
        before, self.result = self.result, result
        for each in result.differing:
            if before is None or each not in before.differing:
                engine.log.error("replicas differ", problem=result.describe(each))
        if engine.config.replica in result.diverged:
            self._quarantine.diverged(result.describe(engine.config.replica))

    def alarm(self, replica: int) -> str:
        """Describe how a member differed in the last check; empty if it agreed or was left out."""
        return self.result.describe(replica) if self.result is not None else ""


def summarize(fingerprint: Fingerprint) -> str:
    """Reduce a fingerprint to one hexadecimal number, equal for equal states at the same position."""
    return f"{sum(each * (2 * part + 1) for part, each in enumerate(fingerprint.content_sums)) & (1 << 64) - 1:016x}"
