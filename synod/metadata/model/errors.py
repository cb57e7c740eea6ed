"""Errors of the metadata store.

All but `PartlyDeleted`, `PartlyMoved` and `PartlyProtected` are a `replica.client.NotCommitted`, so nothing was
changed. The client's own errors pass through, such as `Unavailable`, or `MaybeCommitted` if the quorum was lost after a
transaction was sent. Every error says what happened, whether it may have taken effect, and what to do.
"""

from __future__ import annotations

import logging
from typing import Final

from replica.client.errors import (
    Compacted,
    Conflict,
    InvalidArgument,
    LeaseLost,
    NotCommitted,
    PermissionDenied,
    SynodError,
    TooLarge,
    Unsupported,
)

logger: Final = logging.getLogger("synod.metadata")


class MetadataError(NotCommitted):
    """Base of the errors that the metadata store raises itself."""


class InvalidValue(MetadataError, InvalidArgument):
    """A name, value or argument is invalid."""

    advice = "correct the argument"


class UnknownType(InvalidValue):
    """No type has that name."""

    advice = "define the type first, or correct its name"


class UnknownProperty(InvalidValue):
    """The type declares no such property."""

    advice = "declare the property with define_type, put the value under custom=, or correct the name"


class WrongValue(InvalidValue):
    """A value does not match the declared type of its property."""

    advice = "give a value of the declared type"


class TypeConflict(MetadataError):
    """A type definition tried to change an existing property."""

    advice = "properties can be added, but not removed or given another type: define a new type instead"


class FilterError(InvalidValue):
    """A filter or sort order is invalid. ``position`` is the character offset of the problem, from 0."""

    advice = "correct the filter"

    def __init__(self, text: str, source: str = "", position: int = -1) -> None:
        # Unpickling passes only the formatted message, and restores the attributes afterwards.
        super().__init__(text if position < 0 else f"{text} at position {position} of {source!r}")
        self.source = source
        self.position = position


class NotFound(MetadataError):
    """There is no such object, version, or alias."""

    advice = "check the name or the id"


class AlreadyExists(MetadataError):
    """The name or external id is taken by the object with the id ``id``."""

    advice = "use the existing object, or choose another name"

    def __init__(self, text: str, id: int = 0) -> None:
        super().__init__(text)
        self.id = id


class WrongState(MetadataError):
    """The operation is not allowed in the object's current state."""

    advice = "check its state"


class Superseded(WrongState):
    """A request waited for a version's files to be copied, and one that arrived later has committed meanwhile."""

    advice = "repeat it only if you mean to undo the later request"


class Referenced(MetadataError):
    """The object cannot be purged or deleted, because the objects or aliases in ``by`` refer to it."""

    advice = "first move the aliases, and delete or purge what refers to it"

    def __init__(self, text: str, by: tuple[str, ...] = ()) -> None:
        super().__init__(text)
        self.by = by


class PartlyDeleted(SynodError):
    """Another client stopped a deletion of several transactions after some had committed."""

    may_have_taken_effect = True
    advice = "the store is consistent; repeat the deletion for the rest"


class PartlyMoved(SynodError):
    """A run has moved to another experiment, but some of its children, models or traces have yet to follow."""

    may_have_taken_effect = True
    advice = "the run has moved, and nothing is lost; repeat the move, so that all that belongs to it follows"


class Protected(MetadataError, PermissionDenied):
    """The change concerns a protected alias or stage, or a version that one of them has pinned."""

    advice = "ask a maintainer; a maintainer's token has those rights only if it was created with them"


class PartlyProtected(SynodError):
    """A rule was added, but some of its versions could not be pinned. Raw writes can still change those."""

    may_have_taken_effect = True
    advice = "point these aliases or stages at other versions, or unset them, and protect again"


class CyclicParent(MetadataError):
    """A context would become its own ancestor."""

    advice = "remove one of the parent links that form the cycle"


class AliasMoved(MetadataError, Conflict):
    """An alias or stage does not point at the expected artifact. ``current`` is its target, or None if it is unset."""

    advice = "resolve the alias again and retry"

    def __init__(self, text: str, current: int | None = None) -> None:
        super().__init__(text)
        self.current = current


class StaleRevision(MetadataError, Compacted):
    """The requested revision, or that of a page token, has been compacted."""

    advice = "start again at a later revision, or without one"


class AttemptNotStarted(NotFound):
    """Rank 0 has not started the attempt yet."""


class RunLost(MetadataError, LeaseLost):
    """The run's lease expired, or another process ended or resumed it. Its outputs were not published."""

    advice = "continue it with md.resume(id), or run it again as a new execution"


class UnitTooLarge(MetadataError, TooLarge):
    """A write exceeds the size limit of one transaction."""

    advice = "publish less at once: fewer outputs, inputs or indexed properties"


class NeedsTotalOrder(MetadataError, Unsupported):
    """The cluster's protocol has no total order over all keys, which referential integrity needs."""

    advice = "run the metadata store on a protocol with a total order, such as multipaxos or raft"


class MissingLibrary(MetadataError, ImportError):
    """An optional library is not installed; the message says how to install it."""

    advice = "install the missing library"


class WrongLayout(MetadataError):
    """The keys under this prefix were written in the layout of another release."""

    advice = "use the version of this package that wrote them, or another prefix"


class TeamRemoved(WrongLayout):
    """The team whose store this client had opened was removed. A new one may have its name."""

    advice = "open the store again, if the team was added again"


def missing_object(identity: int) -> NotFound:
    """Return the error for an id that no object has."""
    return NotFound(f"there is no object {identity}")


def pinned_version(name: str | None) -> Protected:
    """Return the error for a change of a pinned version's content."""
    error = Protected(f"{name} was pinned by a protected alias or stage, so its content cannot change")
    error.advice = "register a new version, and let a maintainer promote it"
    return error


def resumed_elsewhere(identity: int) -> RunLost:
    """Return the error for a write with a stale fencing token."""
    return RunLost(f"execution {identity} was resumed by another process, and continues there")


def referenced(label: str, by: list[str], shown_max: int = 5, *, remedy: str = "") -> Referenced:
    """Return the error for an object that others refer to."""
    shown = ", ".join(by[:shown_max]) + (", …" if len(by) > shown_max else "")
    return Referenced(f"{label} is referenced by {shown}{remedy and '; '}{remedy}", tuple(by))
