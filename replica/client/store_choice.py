"""The one rule that names the store of a program or command that is given no endpoints.

``SYNOD_ENDPOINTS`` comes first, then the *choice* that `synod use` or `synod cluster up` has recorded, and last the
caller's default. Nothing is probed, so an outage never leads to another store. The choice holds the cluster's id, so
another cluster at the same ports is refused.
"""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Final

import msgspec

from replica.client.errors import InvalidArgument
from replica.client.options import OptionFields
from replica.files.atomic_files import write_atomically
from replica.system.platforms import home

ENDPOINTS_VARIABLE: Final = "SYNOD_ENDPOINTS"

LOCAL_URL: Final = "local:"

SCHEME: Final = "synod://"
"""Begins the URL of a choice. A plain list of the same addresses, which a caller has named, is bound to no cluster."""

_FORMAT: Final = 1
_REMEDY: Final = f"run `synod use HOST:PORT` or `synod use local:`, or set {ENDPOINTS_VARIABLE}"


class StoreChoice(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster that the user has chosen. It holds no secrets."""

    format: int = _FORMAT
    url: str
    cluster: str
    host: str = msgspec.field(default_factory=socket.gethostname)
    """The machine on which the choice was made."""
    is_host_local: bool = True
    """Its addresses, such as 127.0.0.1, mean something else on another machine that shares the home directory."""
    directory: str = ""
    """The cluster's directory, if `synod cluster up` has made the choice."""
    tls_authority: str = ""
    tls_certificate: str = ""
    tls_key: str = ""

    @property
    def description(self) -> str:
        """The cluster, for a message."""
        return f"the cluster {f'in {self.directory}' if self.directory else f'at {self.url.removeprefix(SCHEME)}'}"

    @property
    def is_foreign(self) -> bool:
        """True if only another machine can reach the cluster."""
        return self.is_host_local and self.host != socket.gethostname()

    def require_reachable(self) -> None:
        """Raise `InvalidArgument` if the cluster is another machine's, or its directory is gone."""
        if self.is_foreign:
            problem = f"was chosen on the host {self.host}, and cannot be reached from {socket.gethostname()}"
        elif self.directory and not os.path.isdir(self.directory):
            problem = "is the chosen store, and no longer exists"
        else:
            return
        error = InvalidArgument(f"{self.description} {problem}")
        error.advice = _REMEDY
        raise error


def local_store(url: str = LOCAL_URL) -> Path:
    """Return the directory of ``local:DIRECTORY``; for ``local:`` alone, ``store`` in the home directory."""
    return Path(os.path.abspath(os.path.expanduser(url.partition(":")[2] or home() / "store")))


def choice_path() -> Path:
    """Return the file that records the choice."""
    return home() / "choice.json"


def read_choice() -> StoreChoice | None:
    """Return the recorded choice, if there is one. Raises `InvalidArgument` if it cannot be read."""
    try:
        choice = msgspec.json.decode(choice_path().read_bytes(), type=StoreChoice)
        if choice.format > _FORMAT:
            raise ValueError("a later release has written it")
    except (OSError, ValueError, msgspec.MsgspecError) as cause:
        # A service often runs with a home that it may not enter, and so cannot have recorded a choice there.
        is_barred = isinstance(cause, PermissionError) and not os.access(home(), os.X_OK)
        if is_barred or isinstance(cause, FileNotFoundError | NotADirectoryError):
            return None
        error = InvalidArgument(f"the choice of a store in {choice_path()} cannot be read: {cause}")
        error.advice = _REMEDY
        raise error from None
    return choice


def write_choice(choice: StoreChoice | None) -> None:
    """Record a choice, or with None withdraw it. Raises `OSError`."""
    if choice is None:
        choice_path().unlink(missing_ok=True)
        return
    home().mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(choice_path(), msgspec.json.format(msgspec.json.encode(choice)) + b"\n")


def select_url(default: str) -> str:
    """Return the URL of the store that is meant if none is named. Raises `InvalidArgument`."""
    if named := os.environ.get(ENDPOINTS_VARIABLE):
        return named
    return default if (choice := read_choice()) is None else choice.url


def find_choice(url: str) -> StoreChoice | None:
    """Return the choice from which a URL comes, if it does. Raises `InvalidArgument`."""
    if not str(url).startswith(SCHEME) or os.environ.get(ENDPOINTS_VARIABLE):
        return None
    choice = read_choice()
    return choice if choice is not None and choice.url == url else None


def with_choice(url: str, options: OptionFields, *, connects: bool = True) -> OptionFields:
    """Add what the choice records for a URL to the options that lack it.

    Raises `InvalidArgument` if the cluster is out of reach, unless the caller never ``connects``, like an offline run.
    """
    if (choice := find_choice(url)) is None:
        return options
    if connects:
        choice.require_reachable()
    return {
        **options,
        "cluster": options.get("cluster") or choice.cluster,
        "tls_authority": options.get("tls_authority") or choice.tls_authority,
        "tls_certificate": options.get("tls_certificate") or choice.tls_certificate,
        "tls_key": options.get("tls_key") or choice.tls_key,
    }
