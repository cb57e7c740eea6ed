"""Exceptions and warnings for publishing and reading data. A failed read changes nothing but the cache."""

from __future__ import annotations

import warnings


class ContentError(Exception):
    """Base class of this package's errors."""


class Changed(ContentError, ValueError):
    """The content at the URI does not match the published digest. No mismatching bytes were returned."""


class Unchecked(ContentError, LookupError):
    """The version has no digest, so its data cannot be verified."""


class NoData(ContentError, LookupError):
    """The version has no URI, or nothing exists at it."""


class NoBucket(ContentError, OSError):
    """A bucket or container does not exist. Unlike `NoData`, this says nothing about any one file."""

    def __init__(self, bucket: str) -> None:
        super().__init__(bucket)

    def __str__(self) -> str:
        return f"the bucket {self.args[0]!r} does not exist: check its name and the endpoint, or create it first"


class NotATable(ContentError, ValueError):
    """A file cannot be read as a table. The message gives the location, the cause and the remedy."""


class Undecidable(ContentError, ValueError):
    """A filter or a constraint has no certain answer, because of a column's text. The message names the option."""


class WrongKey(ContentError, ValueError):
    """Tables cannot be joined: a key is missing, is not unique, or has an incompatible type."""


class TooManyParts(ContentError, ValueError):
    """The data has more files or blocks than a version can list."""


class MissingLibrary(ContentError, ImportError):
    """A required library is not installed. The message says how to install it."""


class AccessDenied(ContentError, PermissionError):
    """The server or file system denied access: credentials are missing, wrong or expired."""


class Unavailable(ContentError, ConnectionError):
    """The location failed on every attempt; the same call may succeed later."""


class WriteFailed(ContentError, OSError):
    """A file could not be written; the message names the location and the cause."""


class UnsafeName(ContentError, ValueError):
    """A file name would escape its directory, or cannot be stored."""


class DataWarning(UserWarning):
    """A file was read in an unusual way, or left out. The message names the option that controls it."""


def warn_about(subject: object, message: str) -> None:
    """Issue a `DataWarning` without a source location, because the work runs outside the caller's thread."""
    warnings.warn_explicit(f"{subject}: {message}", DataWarning, "synod", 0, module="synod.datasets")
