"""The keys that a benchmark owns in a running cluster, and the process that removes them.

    ROOT.claims/NAME    a `Claim`: who uses the space, and which data it holds
    ROOTNAME/…          the benchmark's keys

A space is claimed only if it is empty, and only claimed spaces are deleted, so no other key is ever written. Deletion
is the job of a separate *janitor* process, which starts before the claim and acts when its standard input closes. It
therefore runs however the benchmark ends, `kill -9` included.

A protocol without a total order has no ranges. Its claim names the keys of the current run, to delete them singly.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, TypeVar

import msgspec
import psutil

from bench.load.clients import Client, Credentials, EtcdClient, SessionClient
from bench.targets.base import TargetError
from replica.client import SynodError
from replica.client.options import Consistency
from replica.kv.operations import Compare, Delete, DeleteRange, Get, Put, Range, Transaction, prefix_end
from replica.rpc import RpcError
from replica.system.children import python_command

T = TypeVar("T")

ROOT: Final = "synod-bench/"

TIMEOUT_S: Final = 10.0

PAGE_KEYS: Final = 2_000
"""Keys deleted by one operation, few enough not to stall the cluster's other clients."""

DRAIN_S: Final = 2.0
"""The time for writes to be applied that timed out, or that were in flight when their generator was killed."""

PASSES_MAX: Final = 4


class Claim(msgspec.Struct, kw_only=True):
    """The record of a key space."""

    host: str = ""
    process: int = 0
    """The janitor of the benchmark that uses the space; 0 if none does."""
    loaded: str = ""
    """Describes the data that is kept for reuse; empty if there is none."""
    runs: int = 0
    stems: list[str] = []
    """Without ranges: each of these, followed by the numbers below ``keys``, is a key to delete."""
    keys: int = 0

    @property
    def in_use(self) -> bool:
        """False if its benchmark is known to have ended."""
        return bool(self.process) and (self.host != socket.gethostname() or psutil.pid_exists(self.process))


class KeySpace(msgspec.Struct, frozen=True, kw_only=True):
    """A named key space in a running cluster. Its methods block, and raise `TargetError`."""

    endpoints: str
    rpc: str
    credentials: Credentials
    root: str = ROOT
    name: str = ""
    ranges: bool = True
    consistency: Consistency = "linearizable"

    @property
    def prefix(self) -> str:
        """The prefix of its keys."""
        return f"{self.root}{self.name}/"

    @property
    def _claim_key(self) -> bytes:
        return f"{self.root}.claims/{self.name}".encode()

    def claims(self) -> dict[str, Claim]:
        """Return the claims under the root by name. Without ranges, only this space's is found."""
        first = f"{self.root}.claims/".encode()
        if not self.ranges:
            return {self.name: claim} if (claim := self.read_claim()) is not None else {}
        items = self._run(lambda client: _execute(client, Range(first, prefix_end(first), PAGE_KEYS))).items
        return {item.key[len(first) :].decode(errors="replace"): _decode(item.key, item.value) for item in items}

    def read_claim(self) -> Claim | None:
        """Return this space's claim, if it has one."""
        item = self._run(lambda client: _execute(client, Get(self._claim_key))).item
        return None if item is None else _decode(self._claim_key, item.value)

    def write_claim(self, claim: Claim) -> None:
        """Replace this space's claim."""
        self._run(lambda client: _execute(client, Put(self._claim_key, msgspec.json.encode(claim))))

    def claim(self, janitor: int) -> None:
        """Claim the space for a benchmark, unless another one uses it or it holds foreign keys."""
        item = self._run(lambda client: _execute(client, Get(self._claim_key))).item
        claim = None if item is None else _decode(self._claim_key, item.value)
        if claim is not None and claim.in_use:
            raise TargetError(
                f"{self.prefix} is in use by a benchmark on {claim.host}; nothing was written. If that one has ended, "
                f"remove its keys with `synod bench clean {self.name}`"
            )
        first = self.prefix.encode()
        occupied = Range(first, prefix_end(first), 1, keys_only=True)
        if claim is None and self.ranges and self._run(lambda client: _execute(client, occupied)).items:
            raise TargetError(
                f"{self.prefix} holds keys that no benchmark wrote; nothing was written. Choose another --prefix"
            )
        own = msgspec.structs.replace(claim or Claim(), host=socket.gethostname(), process=janitor)
        if not self.ranges:  # nor revisions to compare; without reuse, no other benchmark has this name
            self.write_claim(own)
            return
        unchanged = Compare(self._claim_key, "mod", "=", 0 if item is None else item.mod_revision)
        swap = Transaction((unchanged,), (Put(self._claim_key, msgspec.json.encode(own)),), ())
        if not self._run(lambda client: _execute(client, swap)).succeeded:
            self.claim(janitor)

    def clear(self, claim: Claim, first: bytes = b"") -> int:
        """Delete the space's keys from ``first`` on, and return their number."""
        if self.ranges:
            prefix = self.prefix.encode()
            return self._run(lambda client: _delete_range(client, first or prefix, prefix_end(prefix)))
        return self._run(lambda client: _delete_each(client, claim))

    def remove(self, claim: Claim) -> None:
        """Delete the keys, then those of late writes, and then the claim."""
        self.clear(claim)
        for _ in range(PASSES_MAX):
            time.sleep(DRAIN_S)
            if not self.clear(claim):
                break
        self._run(lambda client: _execute(client, Delete(self._claim_key)))

    def _run(self, work: Callable[[Client], Awaitable[T]]) -> T:
        async def connected() -> T:
            client: Client
            options: dict[str, Any] = {"consistency": self.consistency, "timeout_s": TIMEOUT_S}
            if self.rpc == "etcd":
                client = EtcdClient(self.endpoints, in_flight=1, credentials=self.credentials, **options)
            else:
                client = SessionClient(self.endpoints, region="", credentials=self.credentials, **options)
            try:
                if self.rpc == "etcd":  # a session opens with its first operation
                    await client.open()
                return await work(client)
            finally:
                await client.close()

        try:
            return asyncio.run(connected())
        except (SynodError, RpcError, OSError) as error:
            raise TargetError(f"the keys under {self.root} at {self.endpoints} cannot be used: {error}") from None


def _decode(key: bytes, value: bytes) -> Claim:
    try:
        return msgspec.json.decode(value, type=Claim)
    except msgspec.DecodeError:
        raise TargetError(f"no benchmark wrote the key {key!r}; it was left alone. Choose another --prefix") from None


async def _execute(client: Client, operation: Any) -> Any:
    return client.result(operation, await client.issue(operation))


async def _delete_range(client: Client, first: bytes, last: bytes) -> int:
    deleted = 0
    while items := (await _execute(client, Range(first, last, PAGE_KEYS, keys_only=True))).items:
        end = items[-1].key + b"\x00"
        deleted += (await _execute(client, DeleteRange(first, end))).count
        first = end
    return deleted


async def _delete_each(client: Client, claim: Claim) -> int:
    deleted = 0
    for stem in claim.stems:
        for first in range(0, claim.keys, PAGE_KEYS):
            keys = (f"{stem}{number:010d}".encode() for number in range(first, min(first + PAGE_KEYS, claim.keys)))
            deleted += sum(each.count for each in await asyncio.gather(*(_execute(client, Delete(k)) for k in keys)))
    return deleted


# ---------------------------------------------------------------------------------------------------------- the janitor


@contextmanager
def claimed(space: KeySpace, say: Callable[[str], None]) -> Iterator[None]:
    """Claim ``space`` for the block, and have it cleaned up afterwards. Raises `TargetError`."""
    janitor = subprocess.Popen(
        python_command("-m", __name__), stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    )
    assert janitor.stdin is not None
    janitor.stdin.write(msgspec.json.encode(space) + b"\n")  # not as an argument, which would expose the token
    janitor.stdin.flush()
    try:
        space.claim(janitor.pid)
    except TargetError:
        janitor.communicate()
        raise
    try:
        yield
    finally:
        outcome = janitor.communicate()[0].decode().strip()
        if janitor.returncode:
            raise TargetError(
                f"keys may be left under {space.prefix} ({outcome or 'the process that removes them died'}). Remove "
                f"them with `synod bench clean {space.name}`"
            )
        say(outcome)


def _clean_up(space: KeySpace, process: int) -> str:
    claim = space.read_claim()
    if claim is None or (claim.host, claim.process) != (socket.gethostname(), process):
        return ""
    if claim.loaded:
        space.write_claim(msgspec.structs.replace(claim, process=0))
        return f"kept the keys under {space.prefix} for --reuse; `synod bench clean {space.name}` removes them"
    space.remove(claim)
    return f"removed the keys under {space.prefix}"


def main() -> None:
    """Run the janitor: wait for the end of standard input, clean up, and print the outcome."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):  # a service manager signals every process at once
        signal.signal(number, signal.SIG_IGN)
    space = msgspec.json.decode(sys.stdin.buffer.readline(), type=KeySpace)
    sys.stdin.buffer.read()
    try:
        outcome, status = _clean_up(space, psutil.Process().pid), 0
    except TargetError as error:
        outcome, status = str(error), 1
    with suppress(OSError):  # the benchmark was killed
        os.write(sys.stdout.fileno(), outcome.encode())
    sys.exit(status)


if __name__ == "__main__":
    main()
