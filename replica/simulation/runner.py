"""One run: build a world from a plan, let it go wrong, heal it, demand progress, and judge.

A run has two phases. In the first, *chaos*, the plan's faults happen while clients work. Then everything is healed:
links and clocks behave, every replica that may still run is started, and the clients get something more to do. Within
`LIVENESS_UNITS` election timeouts all of it must be done, and all members must stand at the end of the same sequence.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from replica.consensus.interface import Options, ProtocolSpec
from replica.kv import operations as kv
from replica.simulation.cluster import Cluster
from replica.simulation.controls import Controls
from replica.simulation.faults.injector import FaultInjector
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.invariants.registry import name_of
from replica.simulation.oracles.convergence import ConvergenceOracle
from replica.simulation.oracles.history_checks import check_complete, check_refusals
from replica.simulation.plan import (
    PROFILES,
    FaultProfile,
    Plan,
    draw_plan,
)
from replica.simulation.replay import format_traceback, replay_command
from replica.simulation.server.host import Host
from replica.simulation.server.rollback_detector import ROLLBACK_CHECK
from replica.simulation.violation import Violation
from replica.simulation.workload.client import TIMEOUT_FACTOR_PARTITIONED
from replica.simulation.workload.history import FAIL, OK, UNKNOWN
from replica.verification.history import Recorder

LIVENESS_UNITS: Final = 20.0
"""Election timeouts within which a healed cluster has to be back, everything done."""

CONVERGENCE_UNITS: Final = 20.0
"""So much time has a healed cluster whose replicas agree in the end, and no sooner."""

STABLE_AFTER_UNITS: Final = 8.0
"""Election timeouts after which a partition that can be endured must have stopped to disturb the leader."""

STABLE_UNITS: Final = 5.0
"""Election timeouts for which the leader must then stay."""

TOP_UP_ROUNDS_MAX: Final = 4
"""How often the clients of a healed cluster are asked for what a run still lacks: some of that may fail as well."""

CHECKED_ALWAYS: Final = ("invariants of the protocol", "liveness", ROLLBACK_CHECK)
"""Whatever the protocol; the rest is up to the judge for its shape of decision, and to its witness."""


class SimulationFailure(AssertionError):
    """A run went wrong. The text says how, and how to see it again."""

    def __init__(self, check: str, seed: int, text: str, replay: str, trace: Sequence[str]) -> None:
        super().__init__(f"seed {seed}: {text}\n  replay with: {replay}")
        self.check = check
        self.seed = seed
        self.replay = replay
        self.trace = trace


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """What happened in a run that found nothing wrong."""

    seed: int
    digest: str
    """Over everything that happened: equal digests mean equal runs."""
    events: int
    virtual_s: float
    operations: int
    succeeded: int
    failed: int
    unknown: int
    positions: int
    checked: int
    """Operations whose order was held against real time."""
    undecided: int = 0
    """Histories that a search could neither find sound nor refute: nothing is known of their operations' order."""
    faults: int
    """Faults of the plan that were carried out."""
    recovery_units: float
    """How long the healed cluster took, in election timeouts."""
    counters: Mapping[str, int]
    checks: tuple[str, ...] = ()
    """What was checked, by name."""
    skipped: tuple[str, ...] = ()
    """What was not, for want of a witness of this protocol."""
    trace: Sequence[str] = ()


class Simulation(Cluster):
    """One cluster in one world, from its first start to the verdict."""

    def __init__(
        self,
        plan: Plan,
        spec: ProtocolSpec,
        replicas: int,
        *,
        controls: Controls | None = None,
        readable: bool = False,
        others: Mapping[str, ProtocolSpec] | None = None,
        witness: InvariantChecker | None = None,
    ) -> None:
        """``others`` are further protocols that a change of configuration may name."""
        super().__init__(plan, spec, replicas, controls=controls, readable=readable, others=others, witness=witness)
        self.faults = FaultInjector(self)

    # ------------------------------------------------------------------------------------------------------------ run

    def run(self) -> Report:
        """Chaos, then healing and demand, then judgement. Raises `Violation` and whatever a protocol asserts."""
        plan, world = self.plan, self.world
        for host in self.hosts.values():
            world.after(self.draw.random() * plan.unit_s * 0.2, host.start)
        for client in self.clients:
            world.after(self.draw.random() * plan.unit_s * 0.2, client.start)
        for fault in plan.faults:
            world.at(fault.at, self.faults.inject, fault)
        self._monitor()
        world.run(plan.chaos_s)
        self._heal()
        recovery = self._run_until_quiescent(LIVENESS_UNITS)
        self._scrub_states()
        self._top_up_workload()
        if plan.endurance and len(self.members()) == len(self.configuration.members) > 2:
            self._test_partition(plan.endurance)
            self._run_until_quiescent(LIVENESS_UNITS)
        # What is on its way must not undo anything.
        world.run(world.now + plan.unit_s / 2)
        # A change of leader in that time may have taken a position, which not everybody has heard of yet.
        self._run_until_quiescent(LIVENESS_UNITS)
        if self.spec.capabilities.registers:
            if isinstance(self.oracle, ConvergenceOracle):
                self._await_convergence(self.oracle)
            self._read_everywhere()
        return self._final_checks(recovery)

    def _top_up_workload(self) -> None:
        """Have the clients do what they did not get to in the chaos.

        A run is not small because it was rough, and most of what was asked in it is answered.
        """
        for attempt in range(TOP_UP_ROUNDS_MAX):
            wanting = [
                max(client.profile.operations - client.issued, client.issued - 2 * client.succeeded + 1)
                for client in self.clients
            ]
            if attempt and max(wanting) <= 0:
                return
            for client, operations in zip(self.clients, wanting, strict=True):
                client.burst(operations)
            self._run_until_quiescent(LIVENESS_UNITS * 5)

    def _run_until_quiescent(self, units: float) -> float:
        """Let time pass until everything is done; returns how many election timeouts that took. Raises `Violation`."""
        began = self.world.now
        unit = self.plan.unit_s
        while not self._is_quiescent():
            if self.world.now >= began + units * unit:
                raise Violation("liveness", self._describe_stall(units))
            self.world.run(self.world.now + unit / 4)
        return (self.world.now - began) / unit

    def _scrub_states(self) -> None:
        """Have every replica read its whole state, as it does now and then: what flipped in the chaos is found."""
        for host in self.members():
            if host.process is not None:
                host.process.enter(host.state.scrub)
        self._run_until_quiescent(LIVENESS_UNITS)

    def _used_keys(self) -> list[bytes]:
        return sorted({call.operation.key for call in self.history if isinstance(call.operation, kv.Put | kv.Get)})

    def _await_convergence(self, oracle: ConvergenceOracle) -> None:
        """Give replicas the time to agree; then write every other key once more, and give it again."""
        client = self.clients[0]
        for keys in (self._used_keys()[::2], []):
            self.world.run(self.world.now + CONVERGENCE_UNITS * self.plan.unit_s)
            oracle.quiescent_at.append(self.world.now)
            for key in keys:
                client.submit_via(self.draw.choice(self.members()).replica, kv.Put(key, b"last " + key))
                self._run_until_quiescent(LIVENESS_UNITS)

    def _read_everywhere(self) -> None:
        """Have every key that was used read through every replica, one after the other."""
        client = self.clients[0]
        keys = self._used_keys()
        for host in self.members():
            for key in keys:
                client.read_via(host.replica, key)
                self._run_until_quiescent(LIVENESS_UNITS)

    def _test_partition(self, shape: str) -> None:
        """Partition the cluster such that some replica still reaches a majority: it has to work, and to stay calm.

        Raises `Violation`.
        """
        unit = self.plan.unit_s
        center = self.find_leader() if self.draw.random() < 0.5 else self.draw.choice(self.members())
        if center is None:
            center = self.draw.choice(self.members())
        pairs = self.faults.pairs(shape, center.replica)
        if not self._has_connected_quorum(pairs):
            return
        self.world.trace.log(self.world.now, "--", f"to be endured: {shape} around {center.name}")
        self.network.block(pairs, hold=False)
        self.world.count(f"endured: {shape}")
        began = self.world.now
        for client in self.clients:
            client.burst(2, timeout_factor=TIMEOUT_FACTOR_PARTITIONED)
        while not all(client.idle for client in self.clients):
            if self.world.now > began + LIVENESS_UNITS * unit:
                if not self._has_connected_quorum(pairs, admitted=True):
                    # Too few are left: a replica has come upon what the chaos did to its disk, and stopped; or a
                    # newcomer is cut off from one who has to know its disk before it may vote.
                    self.network.unblock(pairs)
                    return
                raise Violation(
                    "progress under a partial partition",
                    f"{shape} around {center.name}: {self._describe_stall(LIVENESS_UNITS)}",
                )
            self.world.run(self.world.now + unit / 4)
        if self.spec.capabilities.routing != "leader":
            self.network.unblock(pairs)
            return
        self.world.run(max(self.world.now, began + STABLE_AFTER_UNITS * unit))
        leaders: list[str] = []
        for _ in range(int(STABLE_UNITS * 4)):
            self.world.run(self.world.now + unit / 4)
            leader = self.find_leader()
            name = "nobody" if leader is None else f"{leader.name} at {_ballot(leader)}"
            if not leaders or leaders[-1] != name:
                leaders.append(name)
        if len(leaders) > 1:
            raise Violation(
                "stable leadership",
                f"{shape} around {center.name}: within {STABLE_UNITS:g} election timeouts {', then '.join(leaders)} led",
            )
        self.network.unblock(pairs)

    def _has_connected_quorum(self, pairs: list[tuple[int, int]], *, admitted: bool = False) -> bool:
        """Is there a replica that hears, and is heard by, enough others that may still run? ``admitted``: and vote."""
        blocked = set(pairs)
        members = [host.replica for host in self.members() if host.disk.admitted or not admitted]
        return any(
            self.witness.suffices(
                self.configuration,
                {one} | {other for other in members if not {(one, other), (other, one)} & blocked},
            )
            for one in members
        )

    def _heal(self) -> None:
        self.healed = True
        self.world.trace.log(self.world.now, "--", "everything is healed")
        self.network.heal()
        self._track_configuration()
        coming = {replica for wanted in (self.change, self.rival) if wanted is not None for replica in wanted.replicas}
        for replica, host in list(self.hosts.items()):
            if replica not in self.configuration.replicas and replica not in coming:
                self._retire(replica)
            host.heal()
        for client in self.clients:
            client.burst(self.plan.demand)

    def _is_quiescent(self) -> bool:
        if self.change is not None or not all(client.idle for client in self.clients):
            return False
        for host in self.members():
            process = host.process
            if process is None or process.driver is None or process.driver.sealed is not None:
                return False
            if process.driver.epoch != self.configuration.epoch or not self.oracle.is_caught_up(host.state):
                return False
        return True

    def _describe_stall(self, units: float) -> str:
        lines = []
        for host in self.members():
            process = host.process
            if process is None or process.driver is None:
                lines.append(f"r{host.replica} {'joins' if process is not None else 'is down'}")
                continue
            status = process.driver.status()
            lines.append(
                f"r{host.replica} in epoch {process.driver.epoch} is {status.role}, follows {status.leader}, "
                f"ballot {status.ballot}, decided {status.decided}, applied {host.state.applied}"
            )
        waiting = [
            f"c{client.number} asks r{client.target} for {client.outstanding}, has {client.budget} to go"
            for client in self.clients
            if not client.idle
        ]
        if self.change is not None:
            waiting.append(f"the operator wants epoch {self.change.epoch}")
        return (
            f"no quiet within {units:g} election timeouts "
            f"({self.oracle.positions} positions decided): {'; '.join(lines + waiting)}"
        )

    def _final_checks(self, recovery: float) -> Report:
        oracle, world = self.oracle, self.world
        for host in self.members():
            if host.process is not None and host.process.driver is not None:
                host.process.driver.protocol.check()
                oracle.check_final_state(host.replica, host.state)
        check_complete(self.history)
        checked = oracle.check_linearizable(self.history)
        refused = check_refusals(self.history, oracle)
        outcomes = [call.outcome for call in self.history]
        for host in self.hosts.values():
            if host.process is not None:
                host.process.collect_counters()
        return Report(
            seed=self.plan.seed,
            digest=world.trace.digest(),
            events=world.events,
            virtual_s=world.now,
            operations=len(self.history),
            succeeded=outcomes.count(OK),
            failed=refused,
            unknown=outcomes.count(UNKNOWN) + outcomes.count(FAIL) - refused,
            positions=oracle.positions,
            checked=checked,
            undecided=oracle.undecided,
            faults=self.faults.count,
            recovery_units=recovery,
            counters=dict(sorted(world.counters.items())),
            checks=(*CHECKED_ALWAYS, *oracle.checks, *self.witness.checks),
            skipped=() if self.witness.checks else MultiPaxosChecker.checks,
            trace=tuple(world.trace.lines),
        )


def _ballot(host: Host) -> str:
    process = host.process
    return "" if process is None or process.driver is None else process.driver.status().ballot


def plan_of(
    seed: int,
    spec: ProtocolSpec,
    replicas: int,
    profile: str | FaultProfile = "all",
    *,
    options: Options | None = None,
    operations: int = 500,
) -> Plan:
    """The plan that a seed stands for. Raises `KeyError` for a profile that does not exist."""
    faults = PROFILES[profile] if isinstance(profile, str) else profile
    draw = random.Random(f"{seed}/plan")
    return draw_plan(draw, seed, spec, replicas, faults, options=options, operations=operations)


def run(
    seed: int,
    spec: ProtocolSpec,
    replicas: int = 3,
    profile: str | FaultProfile = "all",
    *,
    options: Options | None = None,
    operations: int = 500,
    controls: Controls | None = None,
    plan: Plan | None = None,
    readable: bool = False,
    recorder: Recorder | None = None,
    witness: InvariantChecker | None = None,
    named: Sequence[str] | None = None,
) -> Report:
    """Run one seed. Raises `SimulationFailure`, which names the check, the seed and how to replay it.

    ``recorder`` is given what the clients saw, whether the run was clean or not, and closed. ``witness`` stands in for
    the one that is known for the protocol. ``named`` are the arguments by which `synod simulate` finds the protocol
    and the witness; without, they are looked for.
    """
    given = plan is not None
    if plan is None:
        plan = plan_of(seed, spec, replicas, profile, options=options, operations=operations)
    simulation = Simulation(plan, spec, replicas, controls=controls, readable=readable, witness=witness)
    try:
        return simulation.run()
    except (Exception, SystemExit) as error:
        check = error.check if isinstance(error, Violation) else "invariants of the protocol"
        replay = replay_command(
            seed,
            spec,
            replicas,
            profile,
            options=options or {},
            operations=operations,
            controls=controls or Controls(),
            witness=None if witness is None else name_of(witness),
            planned=given,
            named=named,
        )
        text = f"{type(error).__name__}: {error} (at {simulation.world.now:.6f} s)"
        if not isinstance(error, Violation):
            text += format_traceback(error)
        raise SimulationFailure(check, seed, text, replay, simulation.world.trace.lines) from error
    finally:
        if recorder is not None:
            simulation.oracle.record(recorder, simulation.history, simulation.faults.injected)
