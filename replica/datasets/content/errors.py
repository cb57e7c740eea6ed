"""What can go wrong while data are read or written by version. Reading changes nothing but the cache."""

from __future__ import annotations

import warnings


class ContentError(Exception):
    """Base of the errors of this package."""


class Changed(ContentError, ValueError):
    """What lies at the URI is not what was published; none of it was handed out."""


class Unchecked(ContentError, LookupError):
    """The version names no digest, so that nobody can say whether its data are still the same."""


class NoData(ContentError, LookupError):
    """There is nothing at the URI, or the version names none."""


class NotATable(ContentError, ValueError):
    """A file cannot be read as a table; the text says where, why, and what to do."""


class WrongKey(ContentError, ValueError):
    """Tables cannot be joined: a key is missing, is not unique, or is of another type."""


class TooManyParts(ContentError, ValueError):
    """More files or bytes than one version can name."""


class MissingLibrary(ContentError, ImportError):
    """A library is needed that is not installed; the text says how to install it."""


class AccessDenied(ContentError, PermissionError):
    """The server or the file system refuses access: credentials are missing, wrong or expired."""


class Unavailable(ContentError, ConnectionError):
    """The location failed on every attempt; the same call may succeed later."""


class WriteFailed(ContentError, OSError):
    """A file could not be written; the message names the location and the cause."""


class UnsafeName(ContentError, ValueError):
    """A file name would leave its directory, or cannot be stored."""


class DataWarning(UserWarning):
    """Something was guessed or left out; the message says what, and which option decides it."""


def warn_about(subject: object, message: str) -> None:
    """Issue a `DataWarning`. It names no line of code: the work runs in a thread, far from the caller's."""
    warnings.warn_explicit(f"{subject}: {message}", DataWarning, "synod", 0, module="replica.datasets")
