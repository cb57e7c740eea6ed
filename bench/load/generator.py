"""The load generator process, ``python -m bench.load.generator``, controlled by `bench.load.generator_pool`.

It reads a `GeneratorSpec` as one line of JSON from standard input, connects, preloads keys if requested, prints
``ready``, waits for the start time and drives the load. Its results follow the ``done`` line on standard output, so it
can also run in a container or a network namespace.

Its share of a trace follows the spec, as a line with the size and then the records, so it needs no access to the file.

On another host it also replies to `CLOCK_REQUEST` lines, before the spec and after its results (`bench.load.clocks`).

It ignores SIGINT, which the parent handles, and exits when standard input closes, so it never outlives the parent.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from tenacity import AsyncRetrying, stop_after_attempt, wait_fixed

from bench.load.canaries import CANARIES, create_canaries, drive_canary, recording_of
from bench.load.clients import Client, Credentials, open_client
from bench.load.driver import LoadDriver, arrival_times
from bench.load.event_loop import run
from bench.load.history import EXTENSIONS_MAX, Recorder, Recording
from bench.load.measurements import LatencyCollector, Measurements, Window
from bench.load.metadata.ledger import RunLedger
from bench.load.plugins import PluginClient, import_plugin
from bench.load.spreading import Rotation, Spread, SpreadClient
from bench.suites.config import Load
from bench.workloads.config import Workload
from bench.workloads.operations import OperationStream
from bench.workloads.traces.index import RecordFile
from bench.workloads.traces.share import divide_trace
from replica.client.options import Consistency
from replica.system.platforms import keep_freed_memory, peak_resident_bytes

OPEN_ATTEMPTS = 20
OPEN_PAUSE_S = 0.25

TRACE_CHUNK_BYTES = 1 << 16

CLOCK_REQUEST = b"clock"


class GeneratorSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of one generator. ``in_flight`` and ``rate`` are its share of the total."""

    rpc: str
    url: str
    workload: Workload
    load: Load
    seed: int
    client: int
    clients: int
    in_flight: int
    rate: float
    region: str = ""
    region_index: int = 0
    regions: int = 1
    prefix: str = ""
    consistency: Consistency = "linearizable"
    fraction: float = 0.0
    operations_max: int = 0
    preload: tuple[int, ...] = ()
    """Indexes of the regions whose keys it writes before the start."""
    head: int = 0
    """The number of its first operations that it records whatever their keys."""
    reuse: bool = False
    """The keys exist already, so the preload resets only those that are recorded."""
    credentials: Credentials = Credentials()
    scratch: str = ""
    """A directory for a metadata mix's files, which the parent removes. A container uses its own instead."""
    cover_s: float = 0.0
    """The time from the start that the recording must reach in order to cover the faults; 0 without faults."""
    plugin: str = ""
    """The plug-in target that supplies the client."""
    plugin_options: dict[str, Any] = {}
    canaries: bool = False
    """Whether it runs its region's canaries (`bench.load.canaries`)."""
    nearest_urls: tuple[str, ...] = ()
    """A URL for each of the equally near replicas that it uses in turn."""
    spread: Spread = ""
    """The operations that go to those. The others go to ``url``."""

    @property
    def canary_prefix(self) -> str:
        """The prefix of the canaries' keys. A metadata store allows no foreign keys under its own."""
        return f"-{self.prefix}" if self.workload.calls else self.prefix

    def recorder(self, stream: OperationStream, start: float) -> Recorder:
        """Return the recorder of a run that begins at ``start``."""
        return Recorder(stream, self.operations_max, start + self.cover_s if self.cover_s else None)

    def operations(self, traced: RecordFile | None = None) -> OperationStream:
        """Return this generator's operation stream. ``traced`` is its share of a trace."""
        return OperationStream(
            self.workload,
            seed=self.seed,
            client=self.client,
            clients=self.clients,
            region=self.region_index,
            regions=self.regions,
            prefix=self.prefix.encode(),
            fraction=self.fraction,
            head=self.head,
            traced=traced,
        )


class Start(msgspec.Struct, frozen=True, kw_only=True):
    """When the run starts, on the monotonic clock of the machine."""

    at: float


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """A status line from a generator to its parent."""

    state: str
    """``ready``, ``done``, ``failed`` or ``clock``."""
    error: str = ""
    size_bytes: int = 0
    """Size of the msgpack-encoded `GeneratorResult` that follows the line."""
    now: float = 0.0
    """The generator's monotonic clock, in reply to a `CLOCK_REQUEST`."""


class GeneratorResult(msgspec.Struct, kw_only=True):
    """A generator's measurements, recorded operations and resource usage."""

    measured: Measurements
    recording: Recording
    loaded: Recording
    cpu_user_s: float
    cpu_system_s: float
    memory_bytes: int
    ledgers: list[RunLedger] = []
    """What the users of a metadata mix wrote."""
    canaries: Recording = msgspec.field(default_factory=Recording)
    sessions: int = 0
    """The number of replicas over which it spread its load."""
    requests: list[int] = []
    """The operations that it sent to each of its ``nearest_urls``, and last to its ``url``. The preload is left out."""


def trace_shares(specs: Sequence[GeneratorSpec]) -> Sequence[RecordFile | None]:
    """Return each generator's share of the trace, or None for each if there is none. Raises `WorkloadError`."""
    trace = specs[0].workload.replayed
    return [None] * len(specs) if trace is None else divide_trace(trace, [(spec.region, spec.rate) for spec in specs])


def window_of(load: Load, start: float) -> Window:
    """Return the phases of a run that starts at ``start``."""
    begin = start + load.warm_up_s
    end = begin + load.seconds
    return Window(start=start, measured_from=begin, measured_to=end, end=end + load.cool_down_s)


def _create_spread_client(spec: GeneratorSpec) -> Client:
    if not spec.spread or spec.nearest_urls == (spec.url,):
        return _create_client(spec)
    in_flight = max(1, spec.in_flight // len(spec.nearest_urls))
    clients = [_create_client(msgspec.structs.replace(spec, url=url, in_flight=in_flight)) for url in spec.nearest_urls]
    return SpreadClient(Rotation(clients, _create_client(spec) if spec.spread == "reads" else None))


def _take_requests(client: Client) -> list[int]:
    return client.take_requests() if isinstance(client, SpreadClient) else []


def _create_client(spec: GeneratorSpec) -> Client:
    if spec.plugin:
        # A plug-in's output would corrupt the results, or fill a pipe that is read only at the end.
        sys.stdout = sys.stderr = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115 - for the process's lifetime
        client: type[PluginClient] = import_plugin(spec.plugin).client
        return client(
            spec.url, consistency=spec.consistency, timeout_s=spec.load.timeout_s, options=spec.plugin_options
        )
    return open_client(
        spec.rpc,
        spec.url,
        region=spec.region,
        consistency=spec.consistency,
        timeout_s=spec.load.timeout_s,
        in_flight=spec.in_flight,
        prefix=spec.prefix,
        credentials=spec.credentials,
    )


async def _generate(
    spec: GeneratorSpec, start_line: asyncio.Future[bytes], traced: RecordFile | None
) -> GeneratorResult:
    stream = spec.operations(traced)
    client = _create_spread_client(spec)
    await _open(client)
    try:
        loaded = Recorder(stream, sys.maxsize)
        if spec.preload:
            unmeasured = Window(start=0.0, measured_from=0.0, measured_to=1.0, end=1.0)
            await LoadDriver(
                client, stream, LatencyCollector(unmeasured, 1.0, open_loop=False), loaded, unmeasured
            ).load(spec.preload, reuse=spec.reuse)
        preload = loaded.finish(client.result)
        _take_requests(client)
        _report(Progress(state="ready"))
        start = msgspec.json.decode(await start_line, type=Start).at
        window = window_of(spec.load, start)
        open_loop = spec.load.loop == "open"
        collector = LatencyCollector(window, spec.load.window_s, open_loop=open_loop)
        recorder = spec.recorder(stream, start)
        driver = LoadDriver(client, stream, collector, recorder, window)
        gc.collect()
        gc.freeze()  # these objects live for the whole run, so the collector can skip them
        usage = resource.getrusage(resource.RUSAGE_SELF)
        failovers_before, probes_before = client.count_failovers()
        if open_loop:
            share = max(1, 4096 // spec.clients)
            await driver.open(spec.rate, spec.load.arrivals, seed=spec.seed * 31 + spec.client, in_flight_max=share)
        else:
            await driver.closed(spec.in_flight)
        used = resource.getrusage(resource.RUSAGE_SELF)
        measured, (failovers, probes) = collector.finish(), client.count_failovers()
        measured.failovers, measured.leader_probes = failovers - failovers_before, probes - probes_before
        return GeneratorResult(
            measured=measured,
            recording=recorder.finish(client.result),
            loaded=preload,
            sessions=max(1, len(spec.nearest_urls)),
            requests=_take_requests(client) or [measured.total + sum(measured.errors.values()), 0],
            cpu_user_s=used.ru_utime - usage.ru_utime,
            cpu_system_s=used.ru_stime - usage.ru_stime,
            memory_bytes=peak_resident_bytes(),
        )
    finally:
        await client.close()


async def _generate_calls(spec: GeneratorSpec, start_line: asyncio.Future[bytes]) -> GeneratorResult:
    """Run a metadata mix. Its console's CPU time counts as the generator's."""
    from bench.load.metadata.catalog import Site  # slow to import
    from bench.load.metadata.driver import MetadataDriver

    with _private_home(spec.scratch) as home:
        site = Site(url=spec.url, prefix=spec.prefix, directory=home, timeout_s=spec.load.timeout_s)
        operations_max = spec.operations_max * (1 + EXTENSIONS_MAX) if spec.cover_s else spec.operations_max
        driver = MetadataDriver(spec.workload, site, operations_max=operations_max)
        try:
            names = [f"user-{spec.client}-{index}" for index in range(spec.in_flight)]
            await asyncio.to_thread(
                driver.prepare, names, seed=spec.seed, preload=bool(spec.preload), urls=spec.nearest_urls
            )
            _report(Progress(state="ready"))
            window = window_of(spec.load, msgspec.json.decode(await start_line, type=Start).at)
            arrivals = None
            if spec.load.loop == "open":
                seed = spec.seed * 31 + spec.client
                arrivals = arrival_times(spec.rate, spec.load.arrivals, seed=seed, start=window.start)
            usage, console_s = resource.getrusage(resource.RUSAGE_SELF), driver.console_cpu_s()
            measured = await asyncio.to_thread(driver.drive, window, spec.load.window_s, arrivals)
            used, console_s = resource.getrusage(resource.RUSAGE_SELF), driver.console_cpu_s() - console_s
        finally:
            await asyncio.to_thread(driver.close)
    return GeneratorResult(
        measured=measured,
        recording=driver.aliases.finish(),
        loaded=driver.preloaded.finish(),
        ledgers=driver.ledgers(),
        sessions=max(1, len(spec.nearest_urls[: spec.in_flight])),
        cpu_user_s=used.ru_utime - usage.ru_utime + console_s,
        cpu_system_s=used.ru_stime - usage.ru_stime,
        memory_bytes=peak_resident_bytes(),
    )


async def _generate_with_canaries(
    spec: GeneratorSpec, start_line: asyncio.Future[bytes], traced: RecordFile | None
) -> GeneratorResult:
    """Run the load, and the region's canaries beside it if the spec has them."""
    generate = _generate_calls if spec.workload.calls else partial(_generate, traced=traced)
    if not spec.canaries:
        return await generate(spec, start_line)
    async with contextlib.AsyncExitStack() as stack:
        clients = [_create_client(msgspec.structs.replace(spec, in_flight=1)) for _ in range(CANARIES)]
        for client in clients:
            await _open(client)
            stack.push_async_callback(client.close)
        canaries = asyncio.create_task(_run_canaries(spec, clients, start_line))
        stack.callback(canaries.cancel)
        result = await generate(spec, start_line)
        result.canaries = await canaries
        return result


async def _run_canaries(spec: GeneratorSpec, clients: list[Client], start_line: asyncio.Future[bytes]) -> Recording:
    window = window_of(spec.load, msgspec.json.decode(await start_line, type=Start).at)
    canaries = create_canaries(spec.canary_prefix, spec.client, window)
    await asyncio.gather(*map(drive_canary, canaries, clients))
    return recording_of(canaries)


@contextlib.contextmanager
def _private_home(scratch: str) -> Iterator[Path]:
    """Give this process a temporary ``SYNOD_HOME``, so that it uses neither the user's spool nor their credentials."""
    for name in [name for name in os.environ if name.startswith("SYNOD_")]:
        del os.environ[name]
    logging.disable(logging.WARNING)  # outages are counted, and their warnings would fill the unread pipe
    parent = scratch if os.access(scratch, os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="synod-users-", dir=parent, ignore_cleanup_errors=True) as home:
        # Without git on the PATH, `start_run` is timed without the `git status` of the current checkout.
        os.environ.update(SYNOD_HOME=home, PATH=home)
        yield Path(home)


async def _open(client: Any) -> None:
    """Connect; a cluster that has just come up may need a moment."""
    retrying = AsyncRetrying(stop=stop_after_attempt(OPEN_ATTEMPTS), wait=wait_fixed(OPEN_PAUSE_S), reraise=True)
    await retrying(client.open)


def _report(progress: Progress, result: bytes = b"") -> None:
    assert sys.__stdout__ is not None
    sys.__stdout__.buffer.write(msgspec.json.encode(progress) + b"\n" + result)
    sys.__stdout__.buffer.flush()


async def _main() -> None:
    loop = asyncio.get_running_loop()
    stdin = asyncio.StreamReader(limit=1 << 24)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin)
    line, requests = await _answer_clock_requests(stdin)
    spec = msgspec.json.decode(line, type=GeneratorSpec)
    traced = None if spec.workload.replayed is None else await _receive_trace(stdin)
    start_line: asyncio.Future[bytes] = loop.create_future()
    work = asyncio.create_task(_generate_with_canaries(spec, start_line, traced))
    orphaned = asyncio.create_task(_watch_stdin(stdin, start_line))
    await asyncio.wait({work, orphaned}, return_when=asyncio.FIRST_COMPLETED)
    if not work.done():
        work.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await work
        return
    orphaned.cancel()
    try:
        result = work.result()
    except Exception as error:  # noqa: BLE001 - the parent reports it
        _report(Progress(state="failed", error=f"{type(error).__name__}: {error}"))
        return
    packed = msgspec.msgpack.encode(result)
    _report(Progress(state="done", size_bytes=len(packed)), packed)
    if requests:
        await asyncio.wait({orphaned})  # only one task may read
        await _answer_clock_requests(stdin)


async def _receive_trace(stdin: asyncio.StreamReader) -> RecordFile:
    share, size_bytes = RecordFile(), int(await stdin.readline())
    while share.size_bytes < size_bytes:
        share.append(await stdin.readexactly(min(TRACE_CHUNK_BYTES, size_bytes - share.size_bytes)))
    return share


async def _answer_clock_requests(stdin: asyncio.StreamReader) -> tuple[bytes, int]:
    """Reply to clock requests until another line arrives. Return that line, and the number of requests."""
    requests = 0
    while (line := await stdin.readline()).rstrip() == CLOCK_REQUEST:
        requests += 1
        _report(Progress(state="clock", now=time.monotonic()))
    return line, requests


async def _watch_stdin(stdin: asyncio.StreamReader, start_line: asyncio.Future[bytes]) -> None:
    """Deliver the start line, and return when the parent closes the pipe."""
    while line := await stdin.readline():
        start_line.set_result(line)


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    keep_freed_memory()
    run(_main())


if __name__ == "__main__":
    main()
