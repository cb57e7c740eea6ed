"""Raft wire messages, durable records and snapshot metadata (`Mark`).

Tags are part of the wire and disk format: they are never reused, and fields are only appended, with defaults. Every
message has its sender's term, except `PreVote`, which has the term of the prospective campaign.
"""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import CorruptRecord, Message, Record, ReplicaId

# ------------------------------------------------------------------------------------------------------- replication


class LogEntry(msgspec.Struct, frozen=True, array_like=True):
    """A log entry on the wire."""

    term: int
    value: bytes


class Append(Message, frozen=True, tag=1):
    """AppendEntries: `entries` follow the entry at `prev_index` of `prev_term`. `commit` is the commit index."""

    term: int
    prev_index: int
    prev_term: int
    entries: tuple[LogEntry, ...]
    commit: int


class Appended(Message, frozen=True, tag=2):
    """The sender's log durably matches the leader's up to `index`. Counts for commitment only if `voting`."""

    term: int
    index: int
    voting: bool = True


class Mismatch(Message, frozen=True, tag=3):
    """Rejection of an `Append`: the sender's log, which ends at `last`, does not match at `prev_index`.

    If it has an entry there, that is of `conflict_term`, which starts at `conflict_first`. Otherwise both are 0.
    """

    term: int
    prev_index: int
    last: int
    conflict_term: int = 0
    conflict_first: int = 0


class Resume(Message, frozen=True, tag=4):
    """The sender's log now ends at `last`; the leader should probe from there."""

    term: int
    last: int


class SnapshotHint(Message, frozen=True, tag=5):
    """The leader has discarded the entries up to `floor`, so the recipient needs a snapshot."""

    term: int
    floor: int


class Commit(Message, frozen=True, tag=6):
    """The commit index of the leader of `term`. Has no reply."""

    term: int
    commit: int


class Heartbeat(Message, frozen=True, tag=7):
    """The leader's heartbeat, numbered by `round`. If `lease` is set, the reply grants a lease of `lease_s`."""

    term: int
    commit: int
    round: int
    lease: bool = False


class HeartbeatAck(Message, frozen=True, tag=8):
    """A voter's confirmation that it was in `term` after heartbeat `round` was sent."""

    term: int
    round: int


# --------------------------------------------------------------------------------------------------------- elections


class PreVote(Message, frozen=True, tag=9):
    """A non-binding query whether a vote in `term` would be granted. `incarnation` and `number` identify the round."""

    incarnation: int
    number: int
    term: int
    last_index: int
    last_term: int


class PreVoteReply(Message, frozen=True, tag=10):
    """The reply to a `PreVote`, with the sender's current term."""

    incarnation: int
    number: int
    granted: bool
    term: int


class RequestVote(Message, frozen=True, tag=11):
    """A request for a vote in `term`, with the index and term of the candidate's last entry.

    `released` is the term whose leader requested this campaign and gave up its lease; 0 if none did.
    """

    term: int
    last_index: int
    last_term: int
    released: int = 0


class Vote(Message, frozen=True, tag=12):
    """The sender has voted for the recipient in ``term``, durably."""

    term: int


class StaleTerm(Message, frozen=True, tag=13):
    """Rejection of a message from an earlier term. The sender is in `term`."""

    term: int


class TimeoutNow(Message, frozen=True, tag=14):
    """Leadership transfer: the leader of `term` has stepped down, and the recipient should campaign at once."""

    term: int


# -------------------------------------------------------------------------------------------------------------- reads


class ReadIndex(Message, frozen=True, tag=15):
    """A voter's request for a read index. `term` is its current term. Needs feature level 3."""

    term: int
    incarnation: int
    number: int


class ReadIndexReply(Message, frozen=True, tag=16):
    """The `index` for the reads that preceded a `ReadIndex`, with the commit index of the leader of `term`."""

    term: int
    incarnation: int
    number: int
    index: int
    commit: int


MESSAGES: Final = (
    Append,
    Appended,
    Mismatch,
    Resume,
    SnapshotHint,
    Commit,
    Heartbeat,
    HeartbeatAck,
    PreVote,
    PreVoteReply,
    RequestVote,
    Vote,
    StaleTerm,
    TimeoutNow,
    ReadIndex,
    ReadIndexReply,
)


# ------------------------------------------------------------------------------------------------------------- records


class CurrentTerm(Record, frozen=True, tag=1):
    """The replica's current term and its vote in that term (0 for none)."""

    term: int
    voted_for: ReplicaId = 0


class EntryRecord(Record, frozen=True, tag=2):
    """The entry at an index."""

    term: int
    value: bytes


class TermStart(Record, frozen=True, tag=3):
    """The entries from an index on, up to that of the next such record, are of ``term``."""

    term: int


class Progress(Record, frozen=True, tag=4):
    """The watermarks: the commit index, and the index and term of the last discarded entry."""

    commit: int
    floor: int
    floor_term: int


TERM_TABLE: Final = "term"
LOG_TABLE: Final = "log"
STARTS_TABLE: Final = "starts"
PROGRESS_TABLE: Final = "progress"

TERM_KEY: Final = b"term"
PROGRESS_KEY: Final = b"progress"

TABLES: Final[dict[str, type[Record] | tuple[type[Record], ...]]] = {
    TERM_TABLE: (CurrentTerm,),
    LOG_TABLE: (EntryRecord,),
    STARTS_TABLE: (TermStart,),
    PROGRESS_TABLE: (Progress,),
}


# ---------------------------------------------------------------------------------------------------------------- marks


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """Snapshot metadata: the term of the snapshot's last entry, and the current term of the replica that took it.

    The latter is at least the term in which that entry was committed.
    """

    last_term: int = 0
    term: int = 0


_encoder = msgspec.msgpack.Encoder()
_marks: msgspec.msgpack.Decoder[Mark] = msgspec.msgpack.Decoder(Mark)


def encode_mark(mark: Mark) -> bytes:
    """Encode snapshot metadata for the protocol driver to store."""
    return _encoder.encode(mark)


def decode_mark(data: bytes) -> Mark:
    """Decode snapshot metadata; empty bytes mean the start of an epoch. Raises `CorruptRecord`."""
    try:
        return _marks.decode(data) if data else Mark()
    except msgspec.DecodeError as error:
        raise CorruptRecord(LOG_TABLE, b"", f"the mark of the snapshot cannot be read: {error}") from None
