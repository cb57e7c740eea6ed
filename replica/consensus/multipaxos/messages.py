"""MultiPaxos wire messages and durable records.

Tags are part of the wire and disk format: they are never reused, and fields are only appended, with defaults.
"""

from __future__ import annotations

from typing import Final, TypeAlias, get_args

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Message, Record

# --------------------------------------------------------------------------------------------------------- phase 1


class Prepare(Message, frozen=True, tag=1):
    """Phase 1a: a request to promise `ballot` and report all votes from slot `first` on."""

    ballot: Ballot
    first: int


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The value that an acceptor holds at ``slot``: accepted at ``ballot``, or known to be decided."""

    slot: int
    ballot: Ballot
    value: bytes
    decided: bool = False


class Promised(Message, frozen=True, tag=2):
    """Phase 1b: a promise, with the sender's votes in the slots `[first, end)`; `end` 0 means unbounded.

    Slots up to `decided` are decided: the candidate must fetch them and never propose there. A large reply comes in
    parts, and counts once they cover all slots from `max(Prepare.first, decided + 1)` on. Parts of two replies may be
    mixed, since after promising an acceptor can only have learned more.
    """

    ballot: Ballot
    decided: int
    first: int
    end: int
    reports: tuple[Report, ...]


class Nack(Message, frozen=True, tag=3):
    """Rejection of `ballot`, because the sender has `promised` a higher one."""

    ballot: Ballot
    promised: Ballot


# --------------------------------------------------------------------------------------------------------- phase 2


class Accept(Message, frozen=True, tag=4):
    """Phase 2a: `values` for consecutive slots from `first` on, with a piggybacked commit index (see `Commit`)."""

    ballot: Ballot
    first: int
    values: tuple[bytes, ...]
    commit: int


class Accepted(Message, frozen=True, tag=5):
    """Phase 2b: the sender's votes at `ballot` in `count` slots from `first` on are durable."""

    ballot: Ballot
    first: int
    count: int


class Commit(Message, frozen=True, tag=6):
    """Votes at `ballot` are decided up to slot `commit`. Has no reply."""

    ballot: Ballot
    commit: int


# ------------------------------------------------------------------------------------------------------- leadership


class Heartbeat(Message, frozen=True, tag=7):
    """The leader's heartbeat. `round` is its latest ReadIndex round, which the reply echoes."""

    ballot: Ballot
    commit: int
    round: int


class HeartbeatAck(Message, frozen=True, tag=8):
    """A voter's confirmation, sent after `round` began, that it has promised nothing above `ballot`."""

    ballot: Ballot
    round: int
    decided: int


class PreVote(Message, frozen=True, tag=9):
    """A non-binding query whether `ballot` would be promised. `incarnation` and `number` identify the round."""

    incarnation: int
    number: int
    ballot: Ballot
    decided: int


class PreVoteReply(Message, frozen=True, tag=10):
    """The reply to a `PreVote`, with the sender's current promise."""

    incarnation: int
    number: int
    granted: bool
    promised: Ballot


class TimeoutNow(Message, frozen=True, tag=11):
    """Leadership transfer: the leader of `ballot` steps down, and the recipient should campaign at once."""

    ballot: Ballot


# --------------------------------------------------------------------------------------------------------- catch-up


class CatchUp(Message, frozen=True, tag=12):
    """A request for decided values from slot `first` on: one chunk or, if `last` is set, several up to there."""

    first: int
    last: int = 0


class Decided(Message, frozen=True, tag=13):
    """Decided `values` of consecutive slots from `first` on.

    The sender can serve the slots after `floor` up to `decided`; earlier ones need a snapshot. In a reply of several
    chunks, `until` is the last slot of the last one.
    """

    first: int
    values: tuple[bytes, ...]
    decided: int
    floor: int
    until: int = 0


# -------------------------------------------------------------------------------------------------------------- reads


class ReadIndex(Message, frozen=True, tag=14):
    """A voter's request for a read index. `ballot` is the highest that it has promised. Needs feature level 3."""

    ballot: Ballot
    incarnation: int
    number: int


class ReadIndexReply(Message, frozen=True, tag=15):
    """The `index` for the reads that preceded a `ReadIndex`, with the commit index of the leader of `ballot`."""

    ballot: Ballot
    incarnation: int
    number: int
    index: int
    commit: int


AnyMessage: TypeAlias = (
    Prepare
    | Promised
    | Nack
    | Accept
    | Accepted
    | Commit
    | Heartbeat
    | HeartbeatAck
    | PreVote
    | PreVoteReply
    | TimeoutNow
    | CatchUp
    | Decided
    | ReadIndex
    | ReadIndexReply
)
"""The union of all messages, for protocols that wrap them in their own."""

MESSAGES: Final[tuple[type[Message], ...]] = get_args(AnyMessage)


# ---------------------------------------------------------------------------------------------------------- records


class Promise(Record, frozen=True, tag=1):
    """The highest ballot promised. Lower ballots must not be accepted."""

    ballot: Ballot


class AcceptedRecord(Record, frozen=True, tag=2):
    """The vote at a slot: ``value`` at ``ballot``."""

    ballot: Ballot
    value: bytes


class DecidedRecord(Record, frozen=True, tag=3):
    """The decided value of a slot, learned from a peer without a local vote."""

    value: bytes


class Progress(Record, frozen=True, tag=4):
    """The watermarks: the log has the decided values after `floor` up to `decided`. Earlier records are invalid."""

    decided: int
    floor: int


ACCEPTOR_TABLE: Final = "acceptor"
LOG_TABLE: Final = "log"
PROGRESS_TABLE: Final = "progress"

PROMISE_KEY: Final = b"promise"
PROGRESS_KEY: Final = b"progress"

TABLES: Final = {
    ACCEPTOR_TABLE: (Promise,),
    LOG_TABLE: (AcceptedRecord, DecidedRecord),
    PROGRESS_TABLE: (Progress,),
}
