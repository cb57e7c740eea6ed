"""Byte access to local paths and fsspec URIs (http, s3, gs, memory and others), with retries.

Blocks are requested by range. A web server without range support returns the whole file, which is then streamed once.
Transient failures are retried with exponential backoff. Local files need no library.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar
from urllib.parse import quote, unquote, urlsplit

from replica.extras import install_command
from replica.system.platforms import home, native_path
from synod.filestore.drivers import resolve
from synod.filestore.errors import AccessDenied, Changed, ContentError, MissingLibrary, NoData, Unavailable

if TYPE_CHECKING:
    from tenacity import RetryCallState

    from synod.filestore.console_driver import ConsoleDriver

T = TypeVar("T")

STREAM_BYTES: Final = 1 << 20
REQUEST_BYTES: Final = 8 << 20
"""What a stream requests from an object store at a time."""

ATTEMPTS: Final = 6
BACKOFF_INITIAL_S: Final = 0.2
RETRY_AFTER_MAX_S: Final = 30
SOCKET_TIMEOUT_S: Final = 60

LOCATION_VARIABLE: Final = "SYNOD_DATA_FOLDER"
"""The environment variable for the default location of frames: a directory or a URI."""

CONSOLE_OPTION: Final = "synod.console"
"""The storage option that holds the `ConsoleDriver` of an artifact root which this machine does not reach itself."""

_RETRYING_LIBRARIES: Final = frozenset({"azure", "gcsfs"})
"""These raise after up to a minute of their own retries. With ours on top, a console's client would time out first."""

_NETWORK_LIBRARIES: Final = frozenset({"aiobotocore", "aiohttp", "botocore", "fsspec"}) | _RETRYING_LIBRARIES
_S3_REFUSALS: Final = frozenset({"400", "EntityTooLarge", "InvalidArgument", "InvalidURI", "KeyTooLongError"})
_SCHEME: Final = re.compile(r"file:|[\w+.-]+(?:::[\w+.-]+)*://")
_URL_SAFE: Final = "%/:=&?~#+!$,;'@()*[]"


class RangesUnsupported(Exception):
    """The server ignores range requests and returns the whole file."""


class _TransientFailure(Unavailable):
    """A failure that is retried, so a caller sees only that of the last attempt."""


class Source:
    """A file at a URI. Safe to use from several threads and from forked children."""

    def __init__(
        self, uri: str, options: Mapping[str, Any] | None = None, *, path: str | None = None, literal: bool = False
    ) -> None:
        self.uri = uri
        self._literal = literal
        self._options = dict(options or {})
        self._web = is_web(uri)
        console: ConsoleDriver | None = self._options.get(CONSOLE_OPTION) if path is None else None
        self._console_path = None if console is None else console.path_of(uri)
        self.console = None if self._console_path is None else console
        """The driver, if the file is reached through a console."""
        self.path = path if path is not None or self.console else _local(uri)
        """The local path; None for a remote file."""

    def child(self, name: str) -> Source:
        """Return the source for a relative name in this directory."""
        if self.path is not None:
            path = os.path.join(self.path, name)
            return Source(path, path=path)
        if self._web:
            base, mark, query = self.uri.partition("?")
            return Source(f"{base.rstrip('/')}/{quote(name)}{mark}{query}", self._options)
        if self.console and self.uri.startswith("file:"):
            name = quote(name)
        return Source(f"{self.uri.removesuffix('/')}/{name}", self._options, literal=True)

    def absolute_uri(self, *, directory: bool = False) -> str:
        """Like `absolute_uri`. A path behind a console is not resolved against this machine's directories."""
        if self.console is None:
            return absolute_uri(self.uri, directory=directory)
        return self.uri.removesuffix("/") + "/" * directory

    def filesystem(self) -> tuple[Any, str]:
        """Return the fsspec file system and the literal path in it. Listings are current; see `drivers`."""
        if self.console is not None and self._console_path is not None:
            return self.console, self._console_path
        options, uri = {name: value for name, value in self._options.items() if name != CONSOLE_OPTION}, self.uri
        try:
            import fsspec

            if self._web:
                import aiohttp

                from synod.filestore.io_loop import postpone_loop_stop

                postpone_loop_stop()
                timeout = aiohttp.ClientTimeout(total=None, sock_connect=SOCKET_TIMEOUT_S, sock_read=SOCKET_TIMEOUT_S)
                options["client_kwargs"] = {"timeout": timeout, **options.get("client_kwargs", {})}
                # Otherwise a server may compress the file, and other bytes would arrive than were digested.
                options["headers"] = {"Accept-Encoding": "identity", **options.get("headers", {})}
                # Send escapes unchanged: the signature of a signed URL covers them.
                options.setdefault("encoded", uri.isascii())
                system = fsspec.filesystem("http", **options)
                # `retry` has the only retries. Those of fsspec 2027.1 would multiply them, and log a URL's signature.
                system.retries = 0
                return system, quote(uri, _URL_SAFE) if uri.isascii() else uri
        except ModuleNotFoundError as error:
            raise MissingLibrary(f"{uri} requires {error.name}: {install_command('data')}") from None
        try:
            return resolve(uri, options, literal=self._literal)
        except ImportError as error:
            raise MissingLibrary(f"{uri} needs another library: {error}") from None
        except ValueError as error:
            raise ContentError(f"{uri} is not a location that fsspec knows: {error}") from None

    def size(self) -> int:
        """Return the size in bytes, or 0 if the server does not report it."""
        if (local := self.path) is not None:
            return self.retry(lambda: os.stat(local).st_size)
        system, path = self.filesystem()
        return int(self.retry(lambda: system.info(path)).get("size") or 0)

    def retry(self, function: Callable[[], T]) -> T:
        """Call ``function``, retrying transient failures. Raises `NoData`, `AccessDenied` and `Unavailable`."""
        for attempt in self._attempts():
            with attempt:
                try:
                    return function()
                except Exception as error:  # noqa: BLE001 - each file system has its own errors for a broken connection
                    self._raise_translated(error)
        raise AssertionError("the last attempt raises")

    def _attempts(self) -> Iterable[AbstractContextManager[object]]:
        """Return a context for each attempt. All but the last swallow a transient failure, and a pause follows."""
        if self.path is not None:
            return (nullcontext(),)
        from tenacity import Retrying, retry_if_exception_type, stop_after_attempt, wait_exponential, wait_random

        backoff = wait_exponential(BACKOFF_INITIAL_S) + wait_random(0, BACKOFF_INITIAL_S)
        return Retrying(
            retry=retry_if_exception_type(_TransientFailure),
            stop=stop_after_attempt(ATTEMPTS),
            wait=lambda state: max(backoff(state), _retry_after_s(state)),
            reraise=True,
        )

    def _raise_translated(self, error: BaseException) -> NoReturn:
        """Raise the error that the caller should see, or `_TransientFailure`."""
        if isinstance(error, ContentError):
            raise error
        if self._web and isinstance(error, FileNotFoundError) and error.__cause__ is not None:
            error = error.__cause__  # fsspec reports every failed HEAD or GET as a missing file
        library = type(error).__module__.partition(".")[0]
        status = _http_status(error, library)
        reason = f"HTTP {status}" if status else str(error) or type(error).__name__
        if status in {404, 410} or isinstance(error, FileNotFoundError | IsADirectoryError | NotADirectoryError):
            raise NoData(f"there is no file at {self.uri}") from None
        if status in {401, 403, 407} or isinstance(error, PermissionError):
            hint = "its permissions" if self.path else "the credentials (storage_options), or whether the link expired"
            raise AccessDenied(f"access to {self.uri} is denied ({reason}): check {hint}") from None
        if status is not None and status < 500 and status not in {408, 425, 429}:
            raise ContentError(f"the server refuses the request for {self.uri} ({reason})") from None
        if (code := _s3_error_code(error)) == "InvalidRange":
            raise Changed(f"{self.uri} was truncated: restore it, or publish it as a new version") from None
        if code in _S3_REFUSALS:
            raise ContentError(f"the server refuses the request for {self.uri} ({code}: {reason})") from None
        network = status or isinstance(error, OSError | EOFError) or library in _NETWORK_LIBRARIES
        if self.path is not None or not network:
            raise error
        if library in _RETRYING_LIBRARIES and status != 429:
            raise Unavailable(f"{self.uri} is unavailable ({reason}): try later") from error
        message = f"{self.uri} is unavailable ({reason}) after {ATTEMPTS} attempts: try later"
        raise _TransientFailure(message) from error

    def read(self, start: int, end: int, size: int) -> bytes:
        """Read a range of a file of ``size`` bytes. Raises `RangesUnsupported` and the errors of `retry`."""
        if (local := self.path) is not None:

            def read_local() -> bytes:
                with open(local, "rb", buffering=0) as file:
                    file.seek(start)
                    return file.read(end - start)

            return self.retry(read_local)
        return self.retry(lambda: self._fetch(start, end, size))

    def _fetch(self, start: int, end: int, size: int) -> bytes:
        system, path = self.filesystem()
        if not self._web or (start, end) == (0, size):
            return bytes(system.cat_file(path, start=start, end=end))
        try:
            with system.open(path, "rb", size=size, cache_type="none") as file:
                file.seek(start)
                return bytes(file.read(end - start))
        except ValueError as error:
            # fsspec raises this when more arrives than was requested.
            raise RangesUnsupported(str(error)) from None

    def stream(self) -> Iterator[bytes]:
        """Yield the whole file in chunks. A broken transfer restarts and skips what was delivered. Raises as
        `retry`.
        """
        delivered = 0
        for attempt in self._attempts():
            with attempt:
                try:
                    for chunk in self._stream_from(delivered):
                        delivered += len(chunk)
                        yield chunk
                except Exception as error:  # noqa: BLE001 - as in `retry`
                    self._raise_translated(error)

    def _stream_from(self, start: int) -> Iterator[bytes]:
        with self._open_stream() as file:
            position = 0
            while chunk := file.read(STREAM_BYTES):
                position += len(chunk)
                if position > start:
                    yield chunk[max(0, len(chunk) - (position - start)) :]

    def _open_stream(self) -> Any:
        if self.path is not None:
            return open(self.path, "rb", buffering=0)
        system, path = self.filesystem()
        # A block size of 0 asks fsspec for a plain stream from a web server.
        return system.open(path, "rb", block_size=0 if self._web else REQUEST_BYTES)


def _retry_after_s(state: RetryCallState) -> int:
    """Return the pause that the server has asked for."""
    failure = state.outcome.exception() if state.outcome else None
    headers = getattr(failure and failure.__cause__, "headers", None) or {}
    seconds = str(headers.get("Retry-After", ""))
    return min(int(seconds), RETRY_AFTER_MAX_S) if seconds.isdecimal() else 0


def _http_status(error: BaseException, library: str) -> int | None:
    """Return the status of the response that a driver has translated to ``error``, if any."""
    status = getattr(error, {"azure": "status_code", "gcsfs": "code"}.get(library, "status"), None)
    if isinstance(status, int):
        return status
    if type(error).__name__ in {"ClientAuthenticationError", "CredentialUnavailableError", "RefreshError"}:
        return 401  # Azure's or Google's library could not obtain a token
    return {"Bad Request": 400, "Forbidden": 403}.get(str(error).partition(": ")[0])  # gcsfs keeps only the text


def _s3_error_code(error: BaseException) -> str:
    """Return the code of the S3 response that s3fs has translated to ``error``, if any."""
    response = getattr(error.__cause__, "response", None)
    return str(response.get("Error", {}).get("Code", "")) if isinstance(response, dict) else ""


def is_web(uri: str) -> bool:
    """Return True for an HTTP or HTTPS URL."""
    return uri[:8].lower().startswith(("http://", "https://"))


def names_directory(uri: str) -> bool:
    """Return True if the path of the URI ends with a slash."""
    return (urlsplit(uri).path if is_web(uri) else uri).endswith("/")


def file_name(uri: str) -> str:
    """Return the last component of the URI's path, without query and fragment."""
    if is_web(uri) or uri.startswith("file:"):
        return unquote(urlsplit(uri).path).rpartition("/")[2]
    return uri.rpartition("/")[2]


def absolute_uri(location: str, *, directory: bool = False) -> str:
    """Convert a path or URI to an absolute URI, which ends with a slash for a directory."""
    local = local_path(location)
    uri = location if local is None else local.resolve().as_uri()
    if not directory or names_directory(uri):
        return uri
    base, mark, query = uri.partition("?") if is_web(uri) else (uri, "", "")
    return f"{base}/{mark}{query}"


def default_location() -> str:
    """Return the default location of frames, as a URI that ends with a slash."""
    return absolute_uri(os.environ.get(LOCATION_VARIABLE) or str(home() / "data"), directory=True)


def local_path(uri: str) -> Path | None:
    """Return the path of a ``file:`` URI or plain path, and None for anything else."""
    return None if (path := _local(uri)) is None else Path(path)


def _local(uri: str) -> str | None:
    if not _SCHEME.match(uri):
        return os.path.expanduser(native_path(uri))
    parts = urlsplit(uri)
    if sys.platform == "win32" and parts.scheme == "file" and parts.netloc not in {"", "localhost"}:
        return unquote(f"//{parts.netloc}{parts.path}")  # a network share
    return native_path(unquote(parts.path)) if parts.scheme == "file" and parts.netloc in {"", "localhost"} else None
