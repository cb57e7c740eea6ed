"""Rollback detection: recognises a replica whose data directory was replaced by an older copy of itself.

After a VM snapshot or a directory is restored, the replica has forgotten the promises and votes that it made since the
copy. Consensus protocols and their proofs assume that this cannot happen. The copy is self-consistent, so only the
peers can detect it. They treat it like a wiped disk: it may neither vote nor serve, and must be replaced.

**What is recorded.** A replica records each `Start`: its number, a random token and the log's commit count. That is
durable before the replica does anything else, including handshakes. A handshake carries all starts and the last durable
commit, and every frame of messages carries that commit. Peers record both (`replica.storage.log.records.PeerDisk`).

- A peer makes the starts durable before it answers the handshake, and so before it accepts any message. A copy from
  before this start is therefore always detected, even if the peer crashes.
- A vote is sent only when its commit is durable, so a peer that counts the vote knows that commit. The peer persists it
  once a second and at shutdown, as part of another commit, so no write waits for it. A copy made *during* the last
  start is therefore detected too, unless the peer crashed within a second of learning of a commit that the copy lacks.

**The check** (`check_rollback`). A disk was rolled back if it lacks the last known start, or if that start has not
reached the last known commit. Both conditions are permanent: the copy never regains a lost start, and its next start
records where the previous one ended. A handshake from a start that is known to have ended was in flight when its
process died, and says nothing about the disk. A killed replica keeps all its starts and durable commits, so it is never
a false positive.

**Handshakes come first.** A replica that has just started sends no protocol message until every peer has answered its
handshake or proved unreachable, which takes at most half a second. So any objection precedes its first vote.

**Safety.** A write is acknowledged once a quorum has it on disk. If one of them, r, is rolled back, a later quorum can
miss the write only if r takes part. It cannot if any reachable peer has received a message from r since the copy: that
peer rejects it and ignores its messages, and r stops. The remaining case is r together with members that have been down
or partitioned from it ever since. That includes a removed replica that is still running, if the copy is from an epoch
in which it was a member. If those form a quorum, none of them can know, and the first informed peer to return raises a
late alarm. No store can do better without waiting for more than a quorum at every restart.

**After a rejection**, the replica writes a marker (`replica.storage.markers`) and stops, and never starts on that
directory again. The rejecting peer keeps a durable alarm until an intact disk connects under that ID, or the ID is
replaced.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

import msgspec

STARTS_MAX: Final = 1024
"""The number of recent starts that are kept and reported. A peer that knows none of them cannot detect a rollback, and
admits the replica.
"""

TOKEN_BYTES: Final = 8


class Start(msgspec.Struct, frozen=True, array_like=True):
    """One start of a replica on its disk."""

    number: int
    """The incarnation. A rolled-back copy reuses numbers."""
    token: bytes
    """A random value that identifies this start."""
    commits: int
    """The log's commit count at this start."""


class DiskHistory(msgspec.Struct, frozen=True):
    """A disk's starts and commit count, as its replica reports them or a peer remembers them."""

    starts: tuple[Start, ...] = ()
    """In order, the current one last. Empty for a release that records none."""
    commits: int = 0
    """The log's last durable commit."""


class RollbackVerdict(Enum):
    """The result of comparing a handshake with the known history of its disk."""

    SAME = "the start that is known"
    LATER = "the replica was started again since, on the same disk"
    ENDED = "the handshake is from a start that has ended since"
    ROLLED_BACK = "the disk was rolled back"


def check_rollback(known: DiskHistory, reported: DiskHistory) -> RollbackVerdict:
    """Compare a disk's known history with the one that its replica reports."""
    if not known.starts:
        return RollbackVerdict.LATER if reported.starts else RollbackVerdict.SAME
    if not reported.starts:
        return RollbackVerdict.ROLLED_BACK  # the copy predates the first release that recorded starts
    last = known.starts[-1]
    for index, start in enumerate(reported.starts):
        if start.token == last.token:
            present = index == len(reported.starts) - 1
            reached = reported.commits if present else reported.starts[index + 1].commits
            if reached < known.commits:
                return RollbackVerdict.ROLLED_BACK
            return RollbackVerdict.SAME if present else RollbackVerdict.LATER
    if any(start.token == reported.starts[-1].token for start in known.starts):
        return RollbackVerdict.ENDED
    if len(reported.starts) >= STARTS_MAX and reported.starts[0].number > last.number:
        return RollbackVerdict.LATER  # too many starts ago to check
    return RollbackVerdict.ROLLED_BACK


def append_start(starts: tuple[Start, ...], start: Start) -> tuple[Start, ...]:
    """Return the starts to keep after adding ``start``."""
    return (*starts, start)[-STARTS_MAX:]
