"""The CASPaxos proposer: runs one round at a time for each key, batching the commands that wait for it."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator

import msgspec

from replica.consensus.interface import Answer, Command, Reason, Registers, Reject, ReplicaId
from replica.consensus.step import StepState

from .messages import NEVER, Ballot, PrepareItem, Promise, Proposal, Vote
from .options import CasPaxosOptions

BATCH_MAX = 256
"""Commands applied in one round."""

BACKOFF_INTERVALS_MAX = 4
"""The longest backoff, and the longest wait for a rival, in multiples of ``repeat_s``."""

DOUBLINGS_MAX = 16
"""The backoff stops growing after this many attempts."""


class Round(msgspec.Struct):
    """The round in progress for a key."""

    request: int
    key: bytes
    commands: tuple[Command, ...]
    reads: bool
    """True if all its commands are reads."""
    ballot: Ballot = NEVER
    """`NEVER` for a one-round read, which proposes nothing and only checks that a majority agrees."""
    promises: dict[ReplicaId, Ballot] = {}
    best: Ballot = NEVER
    record: bytes = b""
    results: tuple[bytes, ...] = ()
    proposed: bool = False
    votes: set[ReplicaId] = set()
    tries: int = 0
    tried_at: float = 0.0
    """When the last attempt began."""
    due: float = 0.0
    """When to retransmit or retry."""
    backing_off: bool = False
    """True while it backs off, after being preempted or to yield to a rival."""
    yielded: bool = False
    """True if it has yielded to a rival since its last attempt."""


class Proposer:
    """The rounds of all keys that this replica is working on."""

    def __init__(
        self,
        state: StepState,
        options: CasPaxosOptions,
        registers: Registers,
        promised: Callable[[bytes], Ballot],
        *,
        counters: Counter[str],
    ) -> None:
        """``promised`` returns the local acceptor's promise for a key."""
        self._state = state
        self._promised = promised
        self._options = options
        self._registers = registers
        self._counters = counters
        self._majority = (len(state.others) + 1) // 2 + 1
        self._waiting: dict[bytes, deque[Command]] = {}
        self._rounds: dict[int, Round] = {}
        self._by_key: dict[bytes, Round] = {}
        self._next_request = state.incarnation << 32
        self._minted = 0
        """The last ballot counter that this replica used, for any key. None is used twice."""
        self._seen: dict[bytes, int] = {}
        """The highest counter seen for each active key."""
        self._longest_s = BACKOFF_INTERVALS_MAX * options.repeat_s
        self._rivals: dict[bytes, tuple[Ballot, float]] = {}
        """By key, oldest first: the ballot and time of a rival's prepare that no proposal has followed yet."""
        self.operations = 0
        self.prepares: list[PrepareItem] = []
        self.proposals: list[Proposal] = []
        """The items to send to all acceptors, including the local one, at the end of the step."""

    def take(self, key: bytes, command: Command) -> None:
        """Enqueue a client's command, or reject it if the queue is full."""
        if self.operations >= self._options.queue_max:
            self._state.effects.rejections.append(Reject(command, Reason.OVERLOADED, True))
            return
        self.operations += command.count
        self._waiting.setdefault(key, deque()).append(command)
        if key not in self._by_key:
            self._begin(key)

    def _begin(self, key: bytes) -> None:
        """Start a key's next round with the waiting commands. Reads at the front get a round of their own."""
        queue = self._waiting[key]
        reads = _only_reads(queue[0])
        commands: list[Command] = []
        batch_max = BATCH_MAX if self._state.batching else 1
        while queue and len(commands) < batch_max and (not reads or _only_reads(queue[0])):
            commands.append(queue.popleft())
        if not queue:
            del self._waiting[key]
        self._next_request += 1
        round_ = Round(self._next_request, key, tuple(commands), reads, promises={}, votes=set())
        self._rounds[round_.request] = self._by_key[key] = round_
        if reads:
            self._ask(round_)
        else:
            self._try(round_)

    def _try(self, round_: Round) -> None:
        """Prepare, unless that would preempt a rival that is about to propose. An attempt yields only once."""
        rival = self._rivals.get(round_.key)
        if rival is not None and not round_.yielded and self._state.now < (until := rival[1] + self._longest_s):
            self._counters["gave_way"] += 1
            round_.backing_off, round_.yielded, round_.due = True, True, until
        else:
            self._prepare(round_)

    def _prepare(self, round_: Round) -> None:
        """Start phase 1 above every known ballot. A new request id filters out late replies."""
        del self._rounds[round_.request]
        self._next_request += 1
        round_.request = self._next_request
        self._rounds[round_.request] = round_
        highest = max(self._seen.get(round_.key, 0), self._promised(round_.key).counter, self._minted)
        self._minted = counter = (
            highest + 1 + round_.tries
        )  # among simultaneous rivals, the one that lost most often wins
        state = self._state
        round_.ballot = Ballot(counter, state.replica, state.incarnation)
        round_.promises, round_.votes, round_.best, round_.record = {}, set(), NEVER, b""
        round_.proposed = round_.backing_off = round_.yielded = False
        round_.tries += 1
        round_.tried_at = state.now
        self._ask(round_)

    def _ask(self, round_: Round) -> None:
        round_.due = self._state.now + self._options.repeat_s
        self.prepares.append(PrepareItem(round_.request, round_.key, round_.ballot))

    # ---------------------------------------------------------------------------------------------------------- replies

    def on_promise(self, sender: ReplicaId, promise: Promise) -> None:
        """Handle a promise, or the reply to a read."""
        round_ = self._rounds.get(promise.request)
        if round_ is None or round_.proposed or round_.backing_off:
            return
        if promise.higher != NEVER:
            self._back_off(round_, promise.higher)
            return
        round_.promises[sender] = promise.accepted
        self._seen[round_.key] = max(self._seen.get(round_.key, 0), promise.accepted.counter)
        if promise.accepted > round_.best:
            round_.best, round_.record = promise.accepted, promise.record
        if len(round_.promises) < self._majority:
            return
        if round_.ballot != NEVER:
            self._propose(round_)
        elif self._is_unanimous(round_):
            self._counters["reads_in_one_round"] += 1
            record = round_.record or None
            self._finish(round_, tuple(self._registers.read(record, command) for command in round_.commands))
        else:
            self._try(round_)

    def _is_unanimous(self, round_: Round) -> bool:
        return len(set(round_.promises.values())) == 1

    def _propose(self, round_: Round) -> None:
        """Start phase 2 with the result of applying the commands to the record found."""
        record: bytes | None = round_.record or None
        results = []
        for command in round_.commands:
            after, answer = self._registers.transition(record, command)
            record = after or record
            results.append(answer)
        round_.results, round_.record = tuple(results), record or b""
        round_.proposed = True
        round_.due = self._state.now + self._options.repeat_s
        self.proposals.append(Proposal(round_.request, round_.key, round_.ballot, round_.record))

    def on_vote(self, sender: ReplicaId, vote: Vote) -> None:
        round_ = self._rounds.get(vote.request)
        if round_ is None or not round_.proposed or round_.backing_off:
            return
        if vote.higher != NEVER:
            self._back_off(round_, vote.higher)
            return
        round_.votes.add(sender)
        if len(round_.votes) >= self._majority:
            self._counters["changes"] += 1
            self._finish(round_, round_.results)

    def _back_off(self, round_: Round, higher: Ballot) -> None:
        """Back off so that the rival can finish. This replica's own attempt is the estimate of how long that takes."""
        self._counters["outbid"] += 1
        self._seen[round_.key] = max(self._seen.get(round_.key, 0), higher.counter)
        round_.backing_off = True
        base_s = max(self._options.pause_s, self._state.now - round_.tried_at)
        longest = min(base_s * 2 ** min(round_.tries, DOUBLINGS_MAX), self._longest_s)
        round_.due = self._state.now + self._state.randomness.uniform(0.0, longest)

    def _finish(self, round_: Round, results: tuple[bytes, ...]) -> None:
        for command, result in zip(round_.commands, results, strict=True):
            self.operations -= command.count
            self._state.effects.answers.append(Answer(command, result))
        del self._rounds[round_.request]
        del self._by_key[round_.key]
        if round_.key in self._waiting:
            self._begin(round_.key)
        else:
            self._seen.pop(round_.key, None)

    def rival_prepares(self, asked: PrepareItem) -> None:
        """Record another replica's prepare. Call before the local acceptor handles it."""
        if asked.ballot == NEVER or asked.ballot <= self._promised(asked.key):
            return
        now, rivals = self._state.now, self._rivals
        rivals.pop(asked.key, None)
        rivals[asked.key] = (asked.ballot, now)
        while rivals[oldest := next(iter(rivals))][1] + self._longest_s <= now:
            del rivals[oldest]

    def rival_proposes(self, proposal: Proposal) -> None:
        """Resume soon after a rival proposes: its phase 2 takes about as long as its phase 1 did."""
        rival = self._rivals.get(proposal.key)
        if rival is None or proposal.ballot < rival[0]:
            return
        del self._rivals[proposal.key]
        round_ = self._by_key.get(proposal.key)
        if round_ is not None and round_.backing_off:
            now = self._state.now
            round_.due = now + self._state.randomness.uniform(0.0, min(now - rival[1], self._longest_s))

    # --------------------------------------------------------------------------------------------------- retransmission

    def due(self) -> Iterator[tuple[tuple[ReplicaId, ...], PrepareItem | Proposal]]:
        """Retry the rounds whose backoff is over, and yield the items to retransmit with their recipients."""
        now = self._state.now
        for round_ in [each for each in self._rounds.values() if each.due <= now]:
            if round_.backing_off:
                self._try(round_)
                continue
            round_.due = now + self._options.repeat_s
            answered = round_.votes if round_.proposed else round_.promises.keys()
            missing = tuple(each for each in self._state.others if each not in answered)
            if missing and round_.proposed:
                yield missing, Proposal(round_.request, round_.key, round_.ballot, round_.record)
            elif missing:
                yield missing, PrepareItem(round_.request, round_.key, round_.ballot)

    @property
    def next_due(self) -> float | None:
        """When `due` must be called next."""
        return min((each.due for each in self._rounds.values()), default=None)

    def check(self) -> None:
        """Assert that each key has at most one round, and that the operation count is right."""
        assert {each.request for each in self._by_key.values()} == set(self._rounds)
        waiting = [command for queue in self._waiting.values() for command in queue]
        in_flight = [command for each in self._rounds.values() for command in each.commands]
        assert self.operations == sum(command.count for command in waiting + in_flight)
        assert self._waiting.keys() <= self._by_key.keys()


def _only_reads(command: Command) -> bool:
    return command.footprint is not None and command.footprint.read_only
