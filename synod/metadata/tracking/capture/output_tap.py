"""A copy of what this process writes to standard output and standard error, which still reach their destinations.

Descriptors 1 and 2 are redirected through `output_relay`, which also sees C libraries and child processes. Streams
that do not end in a descriptor, as in a notebook, and those of Windows have their ``write`` method wrapped instead.
"""

from __future__ import annotations

import codecs
import io
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import IO, Any, Final, TypeAlias

from replica.system.children import python_command
from synod.metadata.tracking.capture import output_relay
from synod.metadata.tracking.processes.uncaught import ipython_shell
from synod.metadata.tracking.settings import logger

Listener: TypeAlias = Callable[[int, str], None]
"""Receives a number that identifies the stream, and text."""

DRAIN_TIMEOUT_S: Final = 5.0


class OutputTap:
    """The process's one tap. It is installed while it has listeners."""

    def __init__(self) -> None:
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        """A forked child keeps writing to its parent's relay, and leaves it to the parent."""
        self._lock = threading.RLock()
        self._listeners: tuple[Listener, ...] = ()
        self._installed, self._wrappers = ExitStack(), ExitStack()
        self._relay: _RelayClient | None = None

    def add(self, listener: Listener) -> None:
        """Pass the output from now on to a listener, which any thread may call."""
        with self._lock:
            self._drain()
            self._listeners += (listener,)
            if len(self._listeners) == 1:
                self._install()

    def remove(self, listener: Listener) -> None:
        """Pass on what has been written so far, and then no more."""
        with self._lock:
            if listener not in self._listeners:
                return
            if len(self._listeners) == 1:
                flush_streams()
                self._installed.close()
                self._relay = None
            else:
                self._drain()
            self._listeners = tuple(each for each in self._listeners if each != listener)

    def drain(self) -> None:
        """Pass on what has been written so far."""
        with self._lock:
            self._drain()

    def _drain(self) -> None:
        flush_streams()
        if self._relay is not None:
            self._relay.drain()

    def _notify(self, stream: int, text: str) -> None:
        for listener in self._listeners:
            listener(stream, text)

    def _install(self) -> None:
        is_notebook = any(type(each).__module__.startswith("ipykernel") for each in (sys.stdout, sys.stderr))
        if os.name == "posix" and not is_notebook:  # a kernel redirects the descriptors to its streams itself
            try:
                self._relay = _RelayClient(self._notify)
                self._installed.callback(self._relay.close)
            except (OSError, RuntimeError, subprocess.SubprocessError) as error:
                logger.warning("only what Python prints is captured, because no process could be started: %s", error)
        self._installed.callback(self._wrappers.close)
        self._wrap_streams()
        # IPython wraps the streams during each cell, and then removes all wrappers that the cell has added.
        if (shell := ipython_shell()) is not None:
            shell.events.register("pre_run_cell", self._wrap_streams)
            self._installed.callback(shell.events.unregister, "pre_run_cell", self._wrap_streams)

    def _wrap_streams(self, _cell: object = None) -> None:
        self._wrappers.close()
        streams = {id(each): each for each in (sys.stdout, sys.stderr)}
        for stream in streams.values():
            if self._relay is None or _descriptor(stream) not in {1, 2}:
                self._wrap(stream)

    def _wrap(self, stream: Any) -> None:
        """Change the object and not ``sys.stdout``, because logging handlers already refer to it."""
        is_wrapped = True

        def write(text: str) -> Any:
            written = original(text)
            if is_wrapped and isinstance(text, str):
                self._notify(id(stream), text)
            return written

        def unwrap() -> None:
            nonlocal is_wrapped
            is_wrapped = False
            if stream.write is write:  # or else another library has wrapped this one
                stream.write = original

        with suppress(AttributeError):
            original = stream.write
            stream.write = write
            self._wrappers.callback(unwrap)


class _RelayClient:
    """Starts the relay, redirects the descriptors to it, and reads its reports."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._answers = threading.Semaphore(0)
        # Streams with one destination share a channel, which keeps their order.
        groups = [(1, 2)] if os.path.sameopenfile(1, 2) else [(1,), (2,)]
        with ExitStack() as temporary:
            channels = [(*_open_channel(group[0]), os.dup(group[0])) for group in groups]
            for descriptor in (descriptor for channel in channels for descriptor in channel):
                temporary.callback(os.close, descriptor)
            pairs = [(source, destination) for source, _, destination in channels]
            self._process = subprocess.Popen(
                python_command("-I", "-S", output_relay.__file__, *(f"{one}:{other}" for one, other in pairs)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                bufsize=0,
                pass_fds=[descriptor for pair in pairs for descriptor in pair],
                start_new_session=True,
            )
            if self._process.wait():
                raise OSError(f"{sys.executable} exited with status {self._process.returncode}")
            threading.Thread(target=self._read, args=[self._process.stdout], name="synod-tap", daemon=True).start()
            self._originals = {descriptor: os.dup(descriptor) for descriptor in (1, 2)}
            for group, (_, writer, _) in zip(groups, channels, strict=True):
                for descriptor in group:
                    os.dup2(writer, descriptor)

    def _read(self, pipe: io.RawIOBase) -> None:
        decoders: dict[int, codecs.IncrementalDecoder] = {}
        reports: IO[bytes] = io.BufferedReader(pipe)
        with reports:
            while len(frame := reports.read(output_relay.FRAME.size)) == output_relay.FRAME.size:
                source, size = output_relay.FRAME.unpack(frame)
                if size:
                    decoder = decoders.setdefault(source, codecs.getincrementaldecoder("utf-8")("replace"))
                    self._listener(source, decoder.decode(reports.read(size)))
                else:
                    self._answers.release()
        self._answers.release()

    def drain(self) -> None:
        """Wait until the listener and the destinations have what has been written."""
        assert self._process.stdin is not None
        with suppress(OSError):
            self._process.stdin.write(b"?")
            self._answers.acquire(timeout=DRAIN_TIMEOUT_S)

    def close(self) -> None:
        """Restore the descriptors. The relay ends when the last child that has inherited them does."""
        assert self._process.stdin is not None
        self.drain()
        for descriptor, original in self._originals.items():
            os.dup2(original, descriptor)
            os.close(original)
        self._listener = lambda _stream, _text: None
        self._process.stdin.close()


def _open_channel(destination: int) -> tuple[int, int]:
    """Return the two ends of a pipe, or of a terminal if the destination is one, so that programs draw as before."""
    if not os.isatty(destination):
        return os.pipe()
    import termios

    reader, writer = os.openpty()
    with suppress(termios.error):
        attributes = termios.tcgetattr(writer)
        attributes[1] &= ~termios.OPOST  # the real terminal translates line breaks
        termios.tcsetattr(writer, termios.TCSANOW, attributes)
        termios.tcsetwinsize(writer, termios.tcgetwinsize(destination))
    return reader, writer


def _descriptor(stream: Any) -> int | None:
    with suppress(AttributeError, OSError, ValueError):
        return int(stream.fileno())
    return None


def flush_streams() -> None:
    """Flush Python's buffers, which hold several pages if the destination is a file."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError, RuntimeError):
            stream.flush()


OUTPUT_TAP: Final = OutputTap()
