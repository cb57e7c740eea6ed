"""A disk that went back: a data folder that was replaced by an older copy of itself.

A machine is restored from a snapshot, a folder is copied back. The replica on it has forgotten what it promised and
voted for since the copy was made, and nothing on its own disk can tell: the copy is whole. Others can tell. So its
peers treat it as they treat a disk that was wiped, which is another disk: it may neither vote nor serve, and is
replaced. Neither the paper protocols nor their proofs know of such a disk; they assume that what was durable stays.

**What is kept, and by whom.** Every replica keeps all its *starts*: the number of each, a random token, and how many
commits its log had held by then (`Start`). That is durable before the start does anything else, greeting included. Its
peers keep the starts that it told them in its last greeting, and the last commit that they have heard of from it
(`replica.storage.log.records.PeerDisk`). A greeting carries all starts and the last durable commit; every frame of
messages carries the latter.

- The starts of a greeting are durable at the peer before that answers, and so before it takes a single message of this
  start. So a copy that was made before the start is recognised, whatever befalls the peer.
- A commit is told once it is durable. A vote leaves when the commit that holds it is, so whoever counts a vote has
  heard of its commit. That is written down once a second and when the peer stops, in one commit with whatever else
  there is: nobody waits for it, and no write pays for it. So of a copy that was made *during* the last start, too, a
  peer knows, unless the peer crashed within a second of having heard of something that the copy lacks.

**How a greeting is judged** (`check_rollback`). The disk went back if its starts lack the last one that is known, or if
that one ended (or, the last one itself, stands) before the last commit that was heard of. Both stay so: the disk of a
copy that went on from there never contains the start that it has lost, and its next start says for good where the one
before had ended. A greeting from a start that is known to have ended is a late one: it was under way while its process
died, and says nothing about the disk. A replica that is killed, at any moment, comes back with every start and with
every commit that was durable, so it is never taken for one that went back.

**Who is up is asked first.** No message of a protocol leaves a replica that has just started before every peer has
answered its greeting or could not be reached; half a second is enough for that. So its first vote comes after the
objections of all who have any.

**Why no acknowledged write is lost by it.** A write is acknowledged once it is on the disks of a quorum. One of these
went back; call it r. The write could now be missed by a quorum in which nobody but r ever had it. For that r would have
to speak. It doesn't if anybody is up and in touch with it who has heard of it since the copy was made, for that one
refuses it, and r stops. Nor does anything that r says reach who refuses it. What is left is r among members that were
down, or cut off from it, ever since. A removed replica that was left running counts as one of them, if the copy is of
an epoch in which it was a member. Where they suffice to decide, nobody whom r reaches could know; then the first who
does know and comes back raises the alarm, late. No store can do better without waiting, at every restart of any
replica, for more members than it needs to work.

**What follows from a refusal.** The refused replica writes that down in its own folder, and stops. It does not start
again on this folder, whoever is up then. The peer that refused keeps the alarm, durably, until a disk that never went
back greets it under that id, or the id is replaced.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

import msgspec

STARTS_MAX: Final = 1024
"""Starts that are kept and told, the latest. A peer that has heard of none of so many can't tell any more whether the
disk went back, and lets the replica in."""

TOKEN_BYTES: Final = 8


class Start(msgspec.Struct, frozen=True, array_like=True):
    """One start of a replica on its disk."""

    number: int
    """Its incarnation. A copy that went back counts on from an old one, and uses numbers again."""
    token: bytes
    """Random: no other start has it."""
    commits: int
    """How many commits the log had held when it began."""


class DiskHistory(msgspec.Struct, frozen=True):
    """What has become of a disk so far, as its replica tells it or a peer remembers it."""

    starts: tuple[Start, ...] = ()
    """In order, the present one last; none from a release that keeps none."""
    commits: int = 0
    """The last commit of the log that is durable."""


class RollbackVerdict(Enum):
    """What a greeting says about the disk behind it."""

    SAME = "the start that is known"
    LATER = "the replica was started again since, on the same disk"
    ENDED = "the greeting is of a start that has ended since"
    ROLLED_BACK = "the disk went back"


def check_rollback(known: DiskHistory, told: DiskHistory) -> RollbackVerdict:
    """Compare what is known of a disk with what its replica tells now."""
    if not known.starts:
        return RollbackVerdict.LATER if told.starts else RollbackVerdict.SAME
    if not told.starts:
        return (
            RollbackVerdict.ROLLED_BACK
        )  # to before the release that began to keep them: there is no other way to that
    last = known.starts[-1]
    for place, start in enumerate(told.starts):
        if start.token == last.token:
            present = place == len(told.starts) - 1
            reached = told.commits if present else told.starts[place + 1].commits
            if reached < known.commits:
                return RollbackVerdict.ROLLED_BACK
            return RollbackVerdict.SAME if present else RollbackVerdict.LATER
    if any(start.token == told.starts[-1].token for start in known.starts):
        return RollbackVerdict.ENDED
    if len(told.starts) >= STARTS_MAX and told.starts[0].number > last.number:
        return RollbackVerdict.LATER  # as far as can be told
    return RollbackVerdict.ROLLED_BACK


def append_start(starts: tuple[Start, ...], start: Start) -> tuple[Start, ...]:
    """The starts to be kept once there is another."""
    return (*starts, start)[-STARTS_MAX:]
