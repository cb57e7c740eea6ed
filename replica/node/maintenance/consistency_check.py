"""Do the replicas hold the same? One of them asks all, now and then, or when an operator wants to know.

How it goes
-----------
1. *Prepare.* Whoever asks (the leader; without one, the lowest member that is up) names a mark to every member.
2. With one order over all commands, the mark is then proposed as a command that changes nothing. Each replica meets it
at the same position, commits what it has applied, and takes a fingerprint of that (`replica.kv.fingerprints`) on
another thread, while it goes on. Orders by object need no mark: fingerprints say by themselves what can be compared.
3. *Collect.* The fingerprints are gathered and compared. Where they differ, the part that does is looked at again, in
smaller and smaller parts, until it is known from which revision on.
4. *Tell.* All members are told what came of it. Who contradicts a majority of them serves no more, and for good; where
there is no majority, all who differ raise an alarm, and go on.

A member that is down, slow, or of another release takes no part, and that is said.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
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
    fingerprint_of,
    object_fingerprint_of,
    revision_range,
)
from replica.kv.layout import CorruptState
from replica.kv.long_keys import LongKeyReader
from replica.kv.machine import StateMachine
from replica.kv.objects import ObjectMachine, RegisterMachine
from replica.kv.operations import SYSTEM_PREFIX, Get
from replica.kv.store import Reader
from replica.node.cluster.host import Linked
from replica.storage.errors import UnreadableRecord
from replica.storage.state.stack import StackView
from replica.transport import Unanswered

__all__ = ["ConsistencyChecker", "Finding", "CheckFailed"]

MARK_S: Final = 30.0
"""How long a replica waits for a mark that it was told of."""

ASK_S: Final = 5.0
"""How long a peer may take to answer what needs no work."""

FINGERPRINT_S: Final = 3600.0
"""How long a peer may take to work out a fingerprint: that hangs on the size of its state."""

PAUSE_S: Final = 0.0002
"""After each stretch of keys the thread sleeps, however briefly, so that the loop's thread gets the interpreter."""

LAST_REGISTER: Final = b"\xff" * 512
"""Behind every key."""

ROUNDS_MAX: Final = 5
"""Each divides what differs into `PARTS`."""

MARK_KEY: Final = SYSTEM_PREFIX + b"compare"
"""What the mark reads; nobody ever writes it."""


MADE_HERE: Final = f"{FINGERPRINT_VERSION}/{__version__}"
"""What releases hold in a state may differ in ways that no client sees: only those of one release are compared."""


class CheckFailed(Exception):
    """Nothing was compared; the text says why."""


class Prepare(msgspec.Struct, frozen=True, tag="prepare"):
    """Take a fingerprint where you meet the mark, of these revisions (0, 0: of all)."""

    mark: bytes
    first: int = 0
    last: int = 0


class Collect(msgspec.Struct, frozen=True, tag="collect"):
    """What did it come to?"""

    mark: bytes


class Finding(msgspec.Struct, frozen=True, tag="finding"):
    """What a comparison came to, as all members are told."""

    members: tuple[int, ...]
    position: int
    """Where they were compared."""
    apart: tuple[int, ...] = ()
    """Who differs from others."""
    outvoted: tuple[int, ...] = ()
    """Who contradicts a majority of the members."""
    where: str = ""
    """From where on, in words."""
    compared: int = 0
    """Parts of the state that stood at the same place at two members or more."""
    parts: int = 0
    """How many there are."""

    def of(self, replica: int) -> str:
        """What is to be said of a replica; empty when there is nothing."""
        if replica not in self.apart:
            return ""
        others = [each for each in self.members if each != replica and each not in self.outvoted]
        whom = ", ".join(map(str, others if self.outvoted else [each for each in self.apart if each != replica]))
        return f"replica {replica} holds something else than {whom} do, {self.where} (compared at {self.position})"


Question: TypeAlias = Prepare | Collect | Finding

_encode = msgspec.msgpack.Encoder().encode
_questions: Final = msgspec.msgpack.Decoder(Question)
_fingerprints: Final = msgspec.msgpack.Decoder(Fingerprint)


class FingerprintCancelled(Exception):
    """It was given up before it was complete."""


class FingerprintTask:
    """A fingerprint about to be worked out. `run` takes long and may run on any thread, while the replica goes on."""

    def __init__(self, view: StackView, make: Callable[[Reader, Callable[[], None]], Fingerprint]) -> None:
        self._view = view
        self._make = make
        self._cancelled = False

    def cancel(self) -> None:
        """Have `run` give up soon. From any thread."""
        self._cancelled = True

    def run(self) -> Fingerprint:
        """The fingerprint of the view, which is closed then. Raises `CorruptState`, `FingerprintCancelled`."""
        try:
            return self._make(LongKeyReader(self._view), self._between)
        finally:
            self._view.close()

    def _between(self) -> None:
        if self._cancelled:
            raise FingerprintCancelled
        time.sleep(PAUSE_S)


class ConsistencyChecker:
    """One replica's part in comparing, as the one who asks and as one who is asked. On its event loop's thread."""

    def __init__(self, replica: Linked) -> None:
        self._replica = replica
        self._met: dict[bytes, asyncio.Future[Fingerprint]] = {}
        self._asking = asyncio.Lock()
        self.finding: Finding | None = None
        """What the last comparison came to, as far as this replica was told."""
        self.seconds = 0.0
        """How long the last one took that was asked for here."""

    # --------------------------------------------------------------------------------------------------------- asking

    @property
    def asks(self) -> bool:
        """Is it for this replica to ask, when nobody wants to know?"""
        replica = self._replica
        if len(replica.coordinator.configuration.replicas) < 2:
            return False
        if replica.coordinator.capabilities.routing != "leader":
            peers = replica.transport.peers()
            up = [
                each for each in replica.coordinator.configuration.replicas if each in peers and peers[each].connected
            ]
            return replica.config.replica <= min(up, default=0)
        status = replica.coordinator.status()
        return status.accepting and status.leader == replica.config.replica

    async def ask(self) -> tuple[Finding, dict[int, Fingerprint | str]]:
        """Have all members compared; what it came to, and each one's fingerprint or why there is none.

        Raises `CheckFailed`.
        """
        replica = self._replica
        async with self._asking:
            began = time.monotonic()
            members = replica.coordinator.configuration.replicas
            answers = await self._round(members, 0, 0)
            found = {each: answer for each, answer in answers.items() if isinstance(answer, Fingerprint)}
            difference = compare(found, len(members))
            where = await self._locate(members, found, difference) if difference.differing else ""
            finding = Finding(
                members=members,
                position=max((each.position for each in found.values()), default=0),
                apart=difference.differing,
                outvoted=difference.diverged,
                where=where,
                compared=difference.compared,
                parts=max((len(each.content_sums) for each in found.values()), default=0),
            )
            await asyncio.gather(*(self._put(member, finding) for member in members), return_exceptions=True)
            self.seconds = time.monotonic() - began
            return finding, answers

    async def _locate(self, members: tuple[int, ...], found: dict[int, Fingerprint], difference: Difference) -> str:
        """From where on do they differ?"""
        one = found[difference.differing[0]]
        if not one.width:
            return "in keys of which they have the same version"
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
                break  # it is known that they differ, and that is to be told
            closer = {each: answer for each, answer in again.items() if isinstance(answer, Fingerprint)}
            difference = compare(closer, len(members))
            span = revision_range(next(iter(closer.values())), difference.part) if difference.part >= 0 else None
            if span is None:
                break  # it was overwritten meanwhile, or somebody takes no part any more
            first, last = span[0], min(span[1], last)
        return f"from revision {first} on" if first >= last else f"from a revision between {first} and {last} on"

    async def _round(self, members: tuple[int, ...], first: int, last: int) -> dict[int, Fingerprint | str]:
        """A fingerprint of each member, or why there is none."""
        # What a session would acknowledge means nothing outside one, and makes the payload one of a kind.
        payload = pack_payload(int.from_bytes(os.urandom(7), "big"), encode_operations([Get(MARK_KEY)]))
        prepare = Prepare(payload, first, last)
        ready = await asyncio.gather(*(self._put(member, prepare) for member in members), return_exceptions=True)
        problems = {
            member: str(each) for member, each in zip(members, ready, strict=True) if isinstance(each, Exception)
        }
        if isinstance(self._replica.machine, StateMachine):
            await self._propose(payload)
        asked = [member for member in members if member not in problems]
        found = await asyncio.gather(*(self._put(member, Collect(payload)) for member in asked), return_exceptions=True)
        answers: dict[int, Fingerprint | str] = dict(problems)
        for member, answer in zip(asked, found, strict=True):
            if isinstance(answer, BaseException):
                answers[member] = str(answer)
                continue
            try:
                fingerprint = _fingerprints.decode(answer)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                answers[member] = f"it runs another release, whose fingerprints cannot be read: {error}"
                continue
            if fingerprint.version == MADE_HERE:
                answers[member] = fingerprint
            else:
                answers[member] = f"it runs another release, whose fingerprints are made as {fingerprint.version}"
        return dict(sorted(answers.items()))

    async def _propose(self, payload: bytes) -> None:
        decided: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def done(outcome: bytes | Reject) -> None:
            if decided.done():
                return
            if isinstance(outcome, Reject):
                decided.set_exception(CheckFailed(f"this replica may not propose anything: {outcome.reason}"))
            else:
                decided.set_result(None)

        self._replica.loop.propose_unnumbered(payload, 1, done, Footprint((MARK_KEY,), ()))
        try:
            async with asyncio.timeout(MARK_S):
                await decided
        except TimeoutError:
            raise CheckFailed(f"nothing was decided within {MARK_S:g} s") from None

    async def _put(self, member: int, question: Question) -> bytes:
        """Ask a member, who may be this replica itself. Raises `Unanswered`."""
        replica = self._replica
        if member == replica.config.replica:
            return await self.answer(question)
        timeout_s = FINGERPRINT_S if isinstance(question, Collect) else ASK_S
        return await replica.transport.ask(member, _encode(question), timeout_s=timeout_s)

    # ------------------------------------------------------------------------------------------------------ answering

    async def asked(self, question: bytes) -> bytes:
        """A member has a question. Raises `Unanswered`."""
        try:
            decoded = _questions.decode(question)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise Unanswered(f"the question does not decode: {error}") from None
        return await self.answer(decoded)

    async def answer(self, question: Question) -> bytes:
        """Answer a member. Raises `Unanswered`."""
        match question:
            case Prepare():
                self._prepare(question)
                return b""
            case Collect(mark=mark):
                return await self._collect(mark)
            case Finding():
                self._hear(question)
                return b""

    def _prepare(self, question: Prepare) -> None:
        replica = self._replica
        if not replica.begun or replica.unavailable():
            raise Unanswered(replica.unavailable() or "it is no member yet")
        loop = asyncio.get_running_loop()
        met: asyncio.Future[Fingerprint] = loop.create_future()
        self._met[question.mark] = met
        loop.call_later(MARK_S, self._forget, question.mark, met)
        if isinstance(replica.machine, RegisterMachine):
            replica.spawn(self._read_registers(met))
        elif isinstance(replica.machine, ObjectMachine):
            self._take(met, lambda view, between: object_fingerprint_of(view, between=between))
        else:
            replica.loop.outcomes.marks[question.mark] = lambda: self._take(
                met,
                lambda view, between: fingerprint_of(view, first=question.first, last=question.last, between=between),
            )

    def _take(
        self, met: asyncio.Future[Fingerprint], make: Callable[[Reader, Callable[[], None]], Fingerprint]
    ) -> None:
        """Take the fingerprint of what has been applied by now."""
        replica = self._replica
        replica.transitions.commits.commit()
        if replica.loop.halted:
            return
        task = FingerprintTask(replica.storage.state.view(), make)

        async def work() -> None:
            try:
                found = await replica.transitions.readings.aside(task, task.run)
            except FingerprintCancelled:
                met.set_exception(Unanswered("its state was replaced meanwhile"))
            except CorruptState as error:
                replica.fail(error)
                met.set_exception(Unanswered("its state is damaged"))
            except Exception as error:
                # It says nothing of the data, and must not cost the replica, which would end with this task.
                replica.log.error("no fingerprint", exc_info=error)
                met.set_exception(Unanswered(f"it failed to work out a fingerprint: {error}"))
            else:
                met.set_result(found)

        replica.spawn(work())

    async def _read_registers(self, met: asyncio.Future[Fingerprint]) -> None:
        """Registers are in the log, which this thread alone reads: a few at a time."""
        coordinator = self._replica.coordinator
        if coordinator.spec.registers is None:
            met.set_exception(Unanswered(f"the registers of protocol {coordinator.spec.name!r} cannot be compared"))
            return
        table, split = coordinator.spec.registers
        sums = KeyedSums()
        try:
            records = self._replica.storage.log.reader(coordinator.spec).scan(table, b"", LAST_REGISTER)
            while some := list(islice(records, KEYS_PER_PAUSE)):
                for key, record in some:
                    sums.add(key, *split(record))
                await asyncio.sleep(PAUSE_S)
        except UnreadableRecord as error:
            met.set_exception(Unanswered(str(error)))
        else:
            met.set_result(sums.fingerprint())

    def _forget(self, mark: bytes, met: asyncio.Future[Fingerprint]) -> None:
        """The mark has not come, or nobody has asked for what it came to."""
        if self._replica.loop.outcomes.marks.pop(mark, None) is not None:
            met.set_exception(Unanswered(f"it did not come as far within {MARK_S:g} s"))
        if met.done():
            self._met.pop(mark, None)
            met.exception()
        else:
            asyncio.get_running_loop().call_later(MARK_S, self._forget, mark, met)

    async def _collect(self, mark: bytes) -> bytes:
        met = self._met.get(mark)
        if met is None:
            raise Unanswered("it knows of no such comparison: it was started anew meanwhile, or took too long")
        try:
            return _encode(msgspec.structs.replace(await asyncio.shield(met), made_as=MADE_HERE))
        finally:
            self._met.pop(mark, None)

    def _hear(self, finding: Finding) -> None:
        """What all members are told."""
        replica = self._replica
        before, self.finding = self.finding, finding
        for each in finding.apart:
            if before is None or each not in before.apart:
                replica.log.error("replicas differ", problem=finding.of(each))
        if replica.config.replica in finding.outvoted:
            replica.outvoted(finding.of(replica.config.replica))

    def alarm(self, replica: int) -> str:
        """What the last comparison says of a member; empty when it agreed or took no part."""
        return self.finding.of(replica) if self.finding is not None else ""


def digest_of(fingerprint: Fingerprint) -> str:
    """One number for all of it, in hexadecimal: equal at replicas that stand at one position and hold the same."""
    return f"{sum(each * (2 * part + 1) for part, each in enumerate(fingerprint.content_sums)) & (1 << 64) - 1:016x}"
