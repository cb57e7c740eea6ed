"""Lifecycle of an emulated machine: boots QEMU, reads the guest's output, and cuts the power."""

import enum
import os
import shlex
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import IO, BinaryIO, Self, TypeVar

from tests.support.emulator import host
from tests.support.emulator.cache import VolatileCache
from tests.support.emulator.disk import Disk
from tests.support.emulator.errors import EmulatorUnavailable, MachineEnded
from tests.support.emulator.nbd import NbdServer

DATA_DIRECTORY = Path("/data")
"""The guest's mount point for its disk. Like the next, it hides a host directory of the same name."""

EXCHANGE_DIRECTORY = Path("/exchange")
"""The guest's mount point for the shared directory. Writes reach the host at once; no shared mmap, so no LMDB."""

BOOT_S_MAX = 300.0
LINE_BYTES_MAX = 1 << 20
AT_FLUSH_S_MAX = 10.0
LOG_TAIL_LINES = 20


_Value = TypeVar("_Value")


class Writeback(enum.Enum):
    """The guest kernel's writeback policy for unsynced pages.

    The values are the period of the page cache's writeback in 1/100 s, and of ext4's journal commits in s.
    """

    LAZY = (0, 3600)
    """Practically never. A cut loses all unsynced data, which exposes a missing sync every time."""

    ORDINARY = (500, 5)
    """The defaults of Linux."""

    EAGER = (5, 1)
    """Continuously, in any order. A cut leaves a mix of old and new pages, which exposes reliance on unsynced files."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a machine that shut down without a power cut."""

    exit_status: int
    """The command's exit status, as a shell reports it (128 + signal)."""

    unmounted: bool
    """Whether the data disk was unmounted cleanly."""


@dataclass(frozen=True, slots=True)
class PowerCut:
    """The result of a power cut. Sectors are 512 bytes."""

    lines: tuple[str, ...]
    """The complete lines of standard output that left the guest before the cut."""

    sectors_held: int
    """Sectors that the guest's kernel had written but not flushed."""

    sectors_survived: int
    flushes: int
    """Flushes completed between boot and the cut."""


class Emulator:
    """Boots emulated machines. Stateless; boot images are cached in the user's cache directory."""

    @staticmethod
    def available() -> str | None:
        """Return None if machines can boot here, else a one-line reason for `pytest.skip`."""
        try:
            host.require()
        except EmulatorUnavailable as reason:
            return str(reason)
        return None

    @staticmethod
    def boot(
        disk: Disk,
        command: str | Sequence[str],
        *,
        timeout_s: float,
        records: Path | None = None,
        exchange: Path | None = None,
        environment: Mapping[str, str] | None = None,
        working_directory: Path | None = None,
        writeback: Writeback = Writeback.LAZY,
        honours_flush: bool = True,
        cpus: int = 2,
        memory_mib: int = 2048,
        instruction_clock: bool = False,
    ) -> "Machine":
        """Boot a machine, and return when its command starts.

        - disk: mounted at /data, with its journal replayed. Only one machine can use it at a time.
        - command: a shell line, or a program with arguments, using host paths. It runs as root, with the host's PATH
          and `environment`. The machine shuts down when it exits.
        - timeout_s: the machine's maximum lifetime. After it the machine is killed, and waiting raises TimeoutError.
        - records: a new directory for the machine's logs; by default a temporary one, which is kept for inspection.
        - exchange: a host directory that the guest mounts at /exchange; by default `exchange` under `records`.
        - instruction_clock: use one CPU, and advance the guest's clock by 1 ns per instruction, or with the host's
          clock while idle. Timings in the guest then barely depend on the host's load. A busy guest second takes the
          host several seconds, so programs should block instead of polling.
        - working_directory: a path that exists on both sides; by default the host's current directory.
        - writeback: the policy for unsynced pages.
        - honours_flush: False for a drive that acknowledges flushes without persisting.

        Raises EmulatorUnavailable, EmulatorError, MachineEnded (the boot failed) or TimeoutError.
        """
        kernel = host.require()
        images = host.BootImages.build(kernel)
        if records is None:
            records = Path(tempfile.mkdtemp(prefix="emulator-"))
        else:
            records.mkdir(parents=True)
        if exchange is None:
            exchange = records / "exchange"
        exchange.mkdir(parents=True, exist_ok=True)
        (exchange / ".command").write_text(_script(command, environment or {}, working_directory or Path.cwd()))
        image = disk.attach()
        machine = Machine(
            image=image,
            size_bytes=disk.size_bytes(),
            arguments=_qemu_arguments(
                images,
                exchange=exchange,
                records=records,
                writeback=writeback,
                cpus=1 if instruction_clock else cpus,
                memory_mib=memory_mib,
                instruction_clock=instruction_clock,
            ),
            records=records,
            exchange=exchange,
            honours_flush=honours_flush,
            timeout_s=timeout_s,
        )
        try:
            machine._wait_until_ready(min(timeout_s, BOOT_S_MAX))
        except BaseException:
            machine.kill()
            raise
        return machine


class Machine:
    """A running machine, created by `Emulator.boot`. Its methods block; asyncio programs call them in a thread.

    As a context manager it kills the machine on exit. If this process dies, the machine powers itself off.
    """

    def __init__(
        self,
        *,
        image: BinaryIO,
        size_bytes: int,
        arguments: Sequence[str],
        records: Path,
        exchange: Path,
        honours_flush: bool,
        timeout_s: float,
    ) -> None:
        self.records = records
        """The host directory with console.log (kernel), output.log and errors.log (command), and qemu.log."""
        self.exchange = exchange
        self.boot_s = 0.0
        """Seconds from power-on to the start of the command."""
        self._changed = threading.Condition()
        self._lines: list[str] = []
        self._control: list[str] = []
        self._ended = False
        self._expired = False
        self._timeout_s = timeout_s
        self._image = image
        self._cache = VolatileCache(image, honours_flush=honours_flush)
        self._power_lock = threading.Lock()
        self._powered = True

        drive, drive_of_qemu = socket.socketpair()
        control, control_of_qemu = socket.socketpair()
        self._server = NbdServer(self._cache, drive, size_bytes=size_bytes)
        self._control_socket = control
        self._started_s = time.monotonic()
        try:
            with (records / "qemu.log").open("wb") as log:
                self._process = subprocess.Popen(
                    [
                        *arguments,
                        *("-blockdev", f"driver=nbd,node-name=data,server.type=fd,server.str={drive_of_qemu.fileno()}"),
                        *("-chardev", f"socket,id=control,fd={control_of_qemu.fileno()}"),
                    ],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    pass_fds=(drive_of_qemu.fileno(), control_of_qemu.fileno()),
                    start_new_session=True,  # Ctrl-C goes to the test, which then kills the machine
                )
        except BaseException:
            for opened in (image, drive, control):
                opened.close()
            raise
        finally:
            drive_of_qemu.close()
            control_of_qemu.close()
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._server.start()
        self._readers = [
            threading.Thread(target=self._read_lines, args=(source, lines), name=f"machine-{name}", daemon=True)
            for name, source, lines in (
                ("output", self._process.stdout, self._lines),
                ("control", control.makefile("rb", buffering=0), self._control),
            )
        ]
        for reader in self._readers:
            reader.start()
        self._life = threading.Timer(timeout_s, self._expire)
        self._life.daemon = True
        self._life.start()
        threading.Thread(target=self._reap, name="machine-reaper", daemon=True).start()

    # Input and output

    def lines(self, first: int = 0) -> tuple[str, ...]:
        """Return the complete lines of the command's standard output so far, from index `first`."""
        with self._changed:
            return tuple(self._lines[first:])

    def wait_for_line(self, matches: Callable[[str], bool], *, timeout_s: float, first: int = 0) -> int:
        """Wait for a matching line at or after index `first`, and return its index.

        Raises TimeoutError, or MachineEnded if the machine stops first.
        """
        position = first

        def found() -> int | None:
            nonlocal position
            while position < len(self._lines):
                if matches(self._lines[position]):
                    return position
                position += 1
            return None

        return self._wait(found, timeout_s, "a line")

    def wait_for_lines(self, count: int, *, timeout_s: float) -> tuple[str, ...]:
        """Wait for at least `count` lines, and return all lines. Raises TimeoutError, MachineEnded."""
        self._wait(lambda: True if len(self._lines) >= count else None, timeout_s, f"{count} lines")
        return self.lines()

    def errors(self) -> str:
        """Return the command's standard error so far."""
        return _text(self.records / "errors.log")

    def console(self) -> str:
        """Return the kernel's messages so far, which include disk and file system errors."""
        return _text(self.records / "console.log")

    def send(self, line: str) -> None:
        """Write a line to the command's standard input."""
        assert self._process.stdin is not None
        self._process.stdin.write(line.encode() + b"\n")
        self._process.stdin.flush()

    # Shutdown and faults

    def wait(self, *, timeout_s: float) -> Outcome:
        """Wait until the command has exited and the machine is down.

        Raises TimeoutError, or MachineEnded after a crash or a cut.
        """
        self._wait(lambda: True if self._ended else None, timeout_s, "the end")
        self._assert_in_time()
        status = [word for word in self._control if word.startswith("exit ")]
        if not status:
            raise MachineEnded(f"the machine went down before its command ended\n{self._diagnostics()}")
        return Outcome(exit_status=int(status[0].split()[1]), unmounted="unmounted" in self._control)

    def fail_flushes(self) -> None:
        """Make every later flush return an I/O error, so that the guest's next fsync fails."""
        self._cache.fail_flushes()

    def cut_power(self, *, surviving: float = 0.0, seed: int = 0, at_flush: bool = False) -> PowerCut:
        """Cut the power: the drive stops replying, then the guest's memory is lost.

        - surviving: the probability that each cached sector is kept, drawn from `seed`. 0 loses the cache, 1 models a
          drive with a capacitor, and values in between tear and reorder unflushed writes.
        - at_flush: cut just before the guest's next non-empty flush, or after AT_FLUSH_S_MAX. That is in the middle of
          a commit, which a cut at a random time rarely hits.

        Raises MachineEnded if the machine was already down.
        """
        assert 0.0 <= surviving <= 1.0
        if at_flush:
            self._cache.power_down_at_flush(AT_FLUSH_S_MAX)
        self._cache.power_down()
        with self._power_lock:
            if not self._powered or self._process.poll() is not None:
                raise MachineEnded(f"the machine was down before the cut\n{self._diagnostics()}")
            self._powered = False
            loss = self._cache.cut(surviving=surviving, seed=seed)
            self._process.send_signal(signal.SIGKILL)
        self._wait(lambda: True if self._ended else None, BOOT_S_MAX, "the end")
        return PowerCut(
            lines=self.lines(),
            sectors_held=loss.held,
            sectors_survived=loss.survived,
            flushes=self._cache.flushes,
        )

    def kill(self) -> None:
        """Stop the machine if it runs, like a cut that loses the drive's cache. For cleanup."""
        try:
            self.cut_power()
        except MachineEnded:
            self._wait(lambda: True if self._ended else None, BOOT_S_MAX, "the end")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.kill()

    # Internals

    def _wait_until_ready(self, timeout_s: float) -> None:
        first = self._wait(lambda: self._control[0] if self._control else None, timeout_s, "its command to start")
        if first != "ready":
            raise MachineEnded(f"the machine did not come up: {first}\n{self._diagnostics()}")
        self.boot_s = time.monotonic() - self._started_s

    def _wait(self, condition: Callable[[], _Value | None], timeout_s: float, what: str) -> _Value:
        deadline_s = time.monotonic() + timeout_s
        with self._changed:
            while (value := condition()) is None:
                left_s = deadline_s - time.monotonic()
                if self._ended:
                    self._assert_in_time()
                    raise MachineEnded(f"the machine went down; waited for {what}\n{self._diagnostics()}")
                if left_s <= 0:
                    raise TimeoutError(f"waited {timeout_s} s for {what}\n{self._diagnostics()}")
                self._changed.wait(left_s)
            return value

    def _assert_in_time(self) -> None:
        if self._expired:
            raise TimeoutError(f"the machine exceeded its lifetime of {self._timeout_s} s\n{self._diagnostics()}")

    def _read_lines(self, source: IO[bytes], lines: list[str]) -> None:
        rest = b""
        with source:
            while chunk := os.read(source.fileno(), 1 << 16):
                *whole, rest = (rest + chunk).split(b"\n")
                assert len(rest) <= LINE_BYTES_MAX, "the guest wrote an overlong line"
                if whole:
                    with self._changed:
                        lines.extend(line.decode(errors="replace") for line in whole)
                        self._changed.notify_all()

    def _expire(self) -> None:
        self._expired = True
        self.kill()

    def _reap(self) -> None:
        """Wait for QEMU and its remaining output, then close the drive. Only this method sets `_ended`."""
        self._process.wait()
        self._life.cancel()
        for reader in self._readers:
            reader.join()
        self._server.join()
        with self._power_lock:
            self._powered = False
            self._cache.close()  # after a cut nothing is held; a crash of the guest's kernel leaves its drive powered
            self._image.close()
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._control_socket.close()
        with self._changed:
            self._ended = True
            self._changed.notify_all()

    def _diagnostics(self) -> str:
        parts = [f"records in {self.records}", f"control: {self._control}"]
        for name in ("qemu.log", "console.log", "errors.log", "output.log"):
            tail = _text(self.records / name).splitlines()[-LOG_TAIL_LINES:]
            parts += [f"--- {name}", *tail]
        return "\n".join(parts)


def _qemu_arguments(
    images: host.BootImages,
    *,
    exchange: Path,
    records: Path,
    writeback: Writeback,
    cpus: int,
    memory_mib: int,
    instruction_clock: bool,
) -> list[str]:
    period_cs, commit_s = writeback.value
    parameters = {
        "console": "ttyS0",
        "loglevel": "4",
        "panic": "-1",  # with -no-reboot: a panic ends qemu
        "mitigations": "off",
        # All virtual CPUs read the host's TSC. By default the kernel distrusts it and uses the emulated HPET, which
        # costs an exit from emulation for each clock read.
        "tsc": "reliable",
        "EMULATOR_MOUNT": f"commit={commit_s},noatime",
        "EMULATOR_WRITEBACK_CS": str(period_cs),
    }
    append = " ".join(["quiet nokaslr cryptomgr.notests", *(f"{name}={value}" for name, value in parameters.items())])
    # `pc` and not `microvm`, which boots half a second faster but does not find its timer's rate on a busy host.
    return [
        host.program("qemu-system-x86_64"),
        *("-M", "pc", "-accel", f"tcg,thread={'single' if instruction_clock else 'multi'}", "-cpu", "max"),
        *(("-icount", "shift=0,sleep=on") if instruction_clock else ()),
        *("-smp", str(cpus), "-m", str(memory_mib)),
        *("-nodefaults", "-no-user-config", "-no-reboot", "-display", "none", "-rtc", "base=utc"),
        *("-kernel", str(images.kernel), "-initrd", str(images.initramfs), "-append", append),
        *("-chardev", f"file,id=console,path={_escaped(records / 'console.log')}", "-serial", "chardev:console"),
        *("-device", "virtio-serial-pci,disable-legacy=on"),
        *("-device", "virtserialport,chardev=control,name=control,nr=1"),
        *("-chardev", f"stdio,id=output,signal=off,logfile={_escaped(records / 'output.log')}"),
        *("-device", "virtserialport,chardev=output,name=output,nr=2"),
        *("-chardev", f"file,id=errors,path={_escaped(records / 'errors.log')}"),
        *("-device", "virtserialport,chardev=errors,name=errors,nr=3"),
        *("-fsdev", "local,id=host,path=/,security_model=none,multidevs=remap,readonly=on"),
        *("-device", "virtio-9p-pci,disable-legacy=on,fsdev=host,mount_tag=host"),
        *("-fsdev", f"local,id=exchange,path={_escaped(exchange.resolve())},security_model=none,multidevs=remap"),
        *("-device", "virtio-9p-pci,disable-legacy=on,fsdev=exchange,mount_tag=exchange"),
        *("-device", "virtio-blk-pci,disable-legacy=on,drive=data,write-cache=on"),
    ]


def _escaped(path: Path) -> str:
    return str(path).replace(",", ",,")


def _script(command: str | Sequence[str], environment: Mapping[str, str], working_directory: Path) -> str:
    variables = {
        "PATH": os.environ.get("PATH", os.defpath),
        "HOME": "/run/home",
        "TMPDIR": "/run/tmp",
        "LANG": "C.UTF-8",
        "PYTHONUNBUFFERED": "1",  # an acknowledgement must leave the guest when it is printed
        "PYTHONDONTWRITEBYTECODE": "1",
        **environment,
    }
    line = command if isinstance(command, str) else "exec " + shlex.join(command)
    exports = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    return "\n".join([*exports, f"cd {shlex.quote(str(working_directory))} || exit 126", line, ""])


def _text(path: Path) -> str:
    try:
        return path.read_bytes().decode(errors="replace")
    except FileNotFoundError:
        return ""
