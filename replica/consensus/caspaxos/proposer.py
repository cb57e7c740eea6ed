"""Commands of this replica's clients: one round at a time for each key, with all that waits for it."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator

import msgspec

from replica.consensus.interface import Answer, Command, Reason, Registers, Reject, ReplicaId
from replica.consensus.step import StepState

from .messages import NEVER, Ballot, PrepareItem, Promise, Proposal, Vote
from .options import CasPaxosOptions

BATCH_MAX = 256
"""Commands that are applied in one round."""

BACKOFF_INTERVALS_MAX = 4
"""No pause is longer, and no rival is waited for longer, than so many times ``repeat_s``."""

DOUBLINGS_MAX = 16
"""After so many tries a pause grows no more."""


class Round(msgspec.Struct):
    """What is under way for a key."""

    request: int
    key: bytes
    commands: tuple[Command, ...]
    reads: bool
    """All of them only read."""
    ballot: Ballot = NEVER
    """`NEVER`: nothing is proposed, the question is whether a majority agrees."""
    held: dict[ReplicaId, Ballot] = {}
    best: Ballot = NEVER
    record: bytes = b""
    results: tuple[bytes, ...] = ()
    proposed: bool = False
    votes: set[ReplicaId] = set()
    tries: int = 0
    tried_at: float = 0.0
    """When the last try began."""
    due: float = 0.0
    """When it is asked again, or tried anew."""
    waits: bool = False
    """It was outbid or gives way, and pauses."""
    gave_way: bool = False
    """It has waited for a rival since its last try."""


class Proposer:
    """All keys that are being worked on from here."""

    def __init__(
        self,
        core: StepState,
        options: CasPaxosOptions,
        registers: Registers,
        promised: Callable[[bytes], Ballot],
        *,
        counters: Counter[str],
        bugs: frozenset[str],
    ) -> None:
        """``promised`` says what the own acceptor has promised for a key."""
        self._core = core
        self._promised = promised
        self._options = options
        self._registers = registers
        self._counters = counters
        self._bugs = bugs
        self._majority = (len(core.others) + 1) // 2 + 1
        self._waiting: dict[bytes, deque[Command]] = {}
        self._rounds: dict[int, Round] = {}
        self._by_key: dict[bytes, Round] = {}
        self._next_request = core.incarnation << 32
        self._minted = 0
        """The last counter of a ballot of this replica's, for whatever key: none is used twice."""
        self._seen: dict[bytes, int] = {}
        """The highest counter that was heard of, by key that is being worked on."""
        self._longest_s = BACKOFF_INTERVALS_MAX * options.repeat_s
        self._rivals: dict[bytes, tuple[Ballot, float]] = {}
        """By key, another replica's round that has prepared here and not proposed, and when it did so;
        the oldest first."""
        self.operations = 0
        self.asked: list[PrepareItem] = []
        self.proposals: list[Proposal] = []
        """What goes to everybody at the end of the turn, this replica included."""

    def take(self, key: bytes, command: Command) -> None:
        """A client asks for a command."""
        if self.operations >= self._options.queue_max:
            self._core.effects.rejections.append(Reject(command, Reason.OVERLOADED, True))
            return
        self.operations += command.count
        self._waiting.setdefault(key, deque()).append(command)
        if key not in self._by_key:
            self._begin(key)

    def _begin(self, key: bytes) -> None:
        """The next round of a key, with all that waits: reads first among themselves, if they come first."""
        queue = self._waiting[key]
        reads = _only_reads(queue[0])
        commands: list[Command] = []
        while queue and len(commands) < BATCH_MAX and (not reads or _only_reads(queue[0])):
            commands.append(queue.popleft())
        if not queue:
            del self._waiting[key]
        self._next_request += 1
        round_ = Round(self._next_request, key, tuple(commands), reads, held={}, votes=set())
        self._rounds[round_.request] = self._by_key[key] = round_
        if reads:
            self._ask(round_)
        else:
            self._try(round_)

    def _try(self, round_: Round) -> None:
        """Prepare, unless that would undo the work of a rival who is about to propose. A try gives way once."""
        rival = self._rivals.get(round_.key)
        if rival is not None and not round_.gave_way and self._core.now < (until := rival[1] + self._longest_s):
            self._counters["gave_way"] += 1
            round_.waits, round_.gave_way, round_.due = True, True, until
        else:
            self._prepare(round_)

    def _prepare(self, round_: Round) -> None:
        """Phase 1, at a ballot above all that were heard of. A name of its own keeps late answers away."""
        del self._rounds[round_.request]
        self._next_request += 1
        round_.request = self._next_request
        self._rounds[round_.request] = round_
        highest = max(self._seen.get(round_.key, 0), self._promised(round_.key).counter, self._minted)
        self._minted = counter = highest + 1 + round_.tries  # of those who begin together, who has lost most wins
        core = self._core
        round_.ballot = Ballot(counter, core.replica, core.incarnation)
        round_.held, round_.votes, round_.best, round_.record = {}, set(), NEVER, b""
        round_.proposed = round_.waits = round_.gave_way = False
        round_.tries += 1
        round_.tried_at = core.now
        self._ask(round_)

    def _ask(self, round_: Round) -> None:
        round_.due = self._core.now + self._options.repeat_s
        self.asked.append(PrepareItem(round_.request, round_.key, round_.ballot))

    # --------------------------------------------------------------------------------------------------------- answers

    def on_held(self, sender: ReplicaId, held: Promise) -> None:
        """1b, or what somebody holds."""
        round_ = self._rounds.get(held.request)
        if round_ is None or round_.proposed or round_.waits:
            return
        if held.higher != NEVER:
            self._outbid(round_, held.higher)
            return
        round_.held[sender] = held.accepted
        self._seen[round_.key] = max(self._seen.get(round_.key, 0), held.accepted.counter)
        if held.accepted > round_.best:
            round_.best, round_.record = held.accepted, held.record
        if len(round_.held) < self._majority:
            return
        if round_.ballot != NEVER:
            self._propose(round_)
        elif len(set(round_.held.values())) == 1 or "a read believes the highest" in self._bugs:
            self._counters["reads_in_one_round"] += 1
            record = round_.record or None
            self._finish(round_, tuple(self._registers.read(record, command) for command in round_.commands))
        else:
            self._try(round_)

    def _propose(self, round_: Round) -> None:
        """Phase 2: apply the commands to what was found."""
        record: bytes | None = round_.record or None
        results = []
        for command in round_.commands:
            after, answer = self._registers.transition(record, command)
            record = after or record
            results.append(answer)
        round_.results, round_.record = tuple(results), record or b""
        round_.proposed = True
        round_.due = self._core.now + self._options.repeat_s
        self.proposals.append(Proposal(round_.request, round_.key, round_.ballot, round_.record))

    def on_vote(self, sender: ReplicaId, vote: Vote) -> None:
        """2b."""
        round_ = self._rounds.get(vote.request)
        if round_ is None or not round_.proposed or round_.waits:
            return
        if vote.higher != NEVER:
            self._outbid(round_, vote.higher)
            return
        round_.votes.add(sender)
        if len(round_.votes) >= self._majority:
            self._counters["changes"] += 1
            self._finish(round_, round_.results)

    def _outbid(self, round_: Round, higher: Ballot) -> None:
        """Pause, so that the other can finish. That takes as long as disks and links do, and so did the own try."""
        self._counters["outbid"] += 1
        self._seen[round_.key] = max(self._seen.get(round_.key, 0), higher.counter)
        round_.waits = True
        unit = max(self._options.pause_s, self._core.now - round_.tried_at)
        longest = min(unit * 2 ** min(round_.tries, DOUBLINGS_MAX), self._longest_s)
        round_.due = self._core.now + self._core.randomness.uniform(0.0, longest)

    def _finish(self, round_: Round, results: tuple[bytes, ...]) -> None:
        for command, result in zip(round_.commands, results, strict=True):
            self.operations -= command.count
            self._core.effects.answers.append(Answer(command, result))
        del self._rounds[round_.request]
        del self._by_key[round_.key]
        if round_.key in self._waiting:
            self._begin(round_.key)
        else:
            self._seen.pop(round_.key, None)

    # ----------------------------------------------------------------------------------------------------------- rivals

    def rival_prepares(self, asked: PrepareItem) -> None:
        """Another replica asks for a promise; to be told before the own acceptor is."""
        if asked.ballot == NEVER or asked.ballot <= self._promised(asked.key):
            return
        now, rivals = self._core.now, self._rivals
        rivals.pop(asked.key, None)
        rivals[asked.key] = (asked.ballot, now)
        while rivals[oldest := next(iter(rivals))][1] + self._longest_s <= now:
            del rivals[oldest]

    def rival_proposes(self, proposal: Proposal) -> None:
        """Another replica's record is on its way to everybody: whoever waited for that may go on soon. The rival
        takes about as long for its votes as it took for its promises."""
        rival = self._rivals.get(proposal.key)
        if rival is None or proposal.ballot < rival[0]:
            return
        del self._rivals[proposal.key]
        round_ = self._by_key.get(proposal.key)
        if round_ is not None and round_.waits:
            now = self._core.now
            round_.due = now + self._core.randomness.uniform(0.0, min(now - rival[1], self._longest_s))

    # ---------------------------------------------------------------------------------------------------------- repeats

    def due(self) -> Iterator[tuple[tuple[ReplicaId, ...], PrepareItem | Proposal]]:
        """Try anew what was outbid; yields what has to be asked again, and whom."""
        now = self._core.now
        for round_ in [each for each in self._rounds.values() if each.due <= now]:
            if round_.waits:
                self._try(round_)
                continue
            round_.due = now + self._options.repeat_s
            answered = round_.votes if round_.proposed else round_.held.keys()
            missing = tuple(each for each in self._core.others if each not in answered)
            if missing and round_.proposed:
                yield missing, Proposal(round_.request, round_.key, round_.ballot, round_.record)
            elif missing:
                yield missing, PrepareItem(round_.request, round_.key, round_.ballot)

    @property
    def next_due(self) -> float | None:
        """When `due` is to be asked next."""
        return min((each.due for each in self._rounds.values()), default=None)

    def check(self) -> None:
        """Assert that every key has one round at most, and that the sum is right."""
        assert {each.request for each in self._by_key.values()} == set(self._rounds)
        waiting = [command for queue in self._waiting.values() for command in queue]
        under_way = [command for each in self._rounds.values() for command in each.commands]
        assert self.operations == sum(command.count for command in waiting + under_way)
        assert self._waiting.keys() <= self._by_key.keys()


def _only_reads(command: Command) -> bool:
    return command.footprint is not None and command.footprint.read_only
