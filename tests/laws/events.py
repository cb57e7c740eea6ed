"""What happens between jobs. No event deletes a point. A number counts the candidates from the newest."""

import contextlib
from dataclasses import dataclass

import synod
from synod.metadata.transfer import export, import_records
from tests.laws.jobs import Job, Launch, pick
from tests.model import internals


@dataclass(frozen=True)
class Continue:
    """A running job logs more, and ends."""

    launch: int
    end: str
    flushes: bool = True

    def apply(self, store):
        if launch := pick([each for each in store.launches if each.is_alive], self.launch):
            if self.flushes:
                launch.train(2)
            else:
                launch.log_without_flush()
            launch.end(self.end)


@dataclass(frozen=True)
class Sync:
    """A copy of an ended process's spool is uploaded. The original stays."""

    process: int

    def apply(self, store):
        process = pick(spooled_processes(store), self.process)
        if process and not store.sync(process.spool):
            store.acknowledged |= process.logged


def spooled_processes(store):
    ended = [process for launch in store.launches if not launch.is_alive for process in launch.processes]
    return [process for process in ended if any(process.spool.glob("*"))]


@dataclass(frozen=True)
class Promote:
    """``net@best`` is set by hand, or without a version withdrawn."""

    host: str
    version: int | None

    def apply(self, store):
        store.switch_host(self.host)
        versions = [each for each in store.versions() if each.name.startswith("net@")]
        if versions and self.version is not None:
            store.md.alias("net@best", pick(versions, self.version))
        elif "net@best" in store.md.aliases():
            store.md.alias("net@best", None)


@dataclass(frozen=True)
class Evaluate:
    """A point is added to a run from outside any attempt."""

    run: int
    metric: str
    step: int

    def apply(self, store):
        if run := pick(store.runs(), self.run):
            value = -store.world.time_s
            store.md.log_metrics(run, {self.metric: [(self.step, value)]})
            store.acknowledged.add(value)


@dataclass(frozen=True)
class Detach:
    """An attempt becomes a run of its own."""

    run: int
    attempt: int

    def apply(self, store):
        run = pick(store.runs(), self.run)
        if run and hasattr(store.md, "attempts") and (attempt := pick(store.md.attempts(run), self.attempt)):
            with contextlib.suppress(synod.WrongState, synod.InvalidValue):
                store.md.detach_attempt(run, attempt.number)


@dataclass(frozen=True)
class Maintain:
    """Points are merged, and garbage is collected."""

    def apply(self, store):
        if store.runs():
            internals.merge_points(store.md, store.address["prefix"])
            store.md.gc(grace_s=0)


@dataclass(frozen=True)
class Move:
    """The work moves to the other of two stores, with or without an export of this one."""

    exports: bool


def play(store, events):
    """Let events happen a minute apart, and return the stores that they have used."""
    stores = [store]
    for number, event in enumerate(events, 1):
        store.world.time_s += 60
        if isinstance(event, Job):
            Launch(stores[0], event, number)
        elif isinstance(event, Move):
            stores = stores[::-1] if stores[1:] else [store.new_neighbour(), store]
            if event.exports:
                _import(*stores)
        else:
            event.apply(stores[0])
    return stores


def _import(target, source):
    async def read(md):
        return [record async for record in export(md)]

    records = source.call(read)
    report = target.call(lambda md: import_records(md, records))
    # An import may decline a point of `Evaluate` whose step has a value already, and then says so.
    target.acknowledged |= {value for value in source.acknowledged if value > 0 or not report.left_out}
