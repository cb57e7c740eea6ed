"""Benchmark target for simulated Synod clusters of any size, in virtual time with calibrated costs."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from bench.load.generator import GeneratorResult, GeneratorSpec
from bench.load.history import FinalRead
from bench.load.measurements import Window
from bench.results import Deployment, FaultEvent, Network, Resources
from bench.simulated.costs import DEFAULT_FILE, load_costs, override_costs
from bench.simulated.faults import KINDS as FAULT_KINDS
from bench.simulated.replica import SimulationLimit
from bench.simulated.simulation import LEADER_READS, SWITCHES, Simulation
from bench.suites.config import ClusterShape, TargetEntry
from bench.suites.faults import parse_faults
from bench.targets.base import Digests, TargetError
from bench.targets.synod import KEYS_MATCH, NO_KEYS, REGISTERS_COMPARED_MAX, SynodTarget
from bench.verdicts.agreement import compare, describe_difference
from bench.workloads.config import Workload
from deploy.emulation.topology import load_topology
from replica.consensus.interface import ConfigurationError
from replica.simulation.environment.world import RunawayWorld
from replica.simulation.replay import format_traceback
from replica.text.plurals import counted

COSTS_VARIABLE = "SYNOD_BENCH_COSTS"
"""Environment variable that overrides the path ``data/costs.json``."""

LATENCIES_MIN = 2
LATENCIES = 4
"""A measurement interval of less than `LATENCIES_MIN` mean latencies is lengthened to this many."""

REPEATS_MAX = 3

UNSUPPORTED_SETTINGS = ("node", "driver", "shaping", "congestion_control", "image")


def _crash_error(error: Exception) -> TargetError:
    """Return the failure of a run in which the protocol's code raised ``error``."""
    frames = format_traceback(error).replace("\n  ", "; ")  # A failure's reason is printed on one line.
    return TargetError(f"{type(error).__name__}: {error}{frames}")


@contextmanager
def _fail_run_on_error() -> Iterator[None]:
    """Raise `TargetError` for any exception. The protocol runs in this process, and its bugs must not end the suite."""
    try:
        yield
    except (ConfigurationError, SimulationLimit, RunawayWorld) as error:
        raise TargetError(str(error)) from None
    except Exception as error:
        raise _crash_error(error) from error


class SimulatedTarget(SynodTarget):
    """Runs the real protocol code in virtual time; see `bench.simulated`."""

    rpc = "simulated"
    simulated = True
    deployable = False

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        super().__init__(entry, shape)
        self._simulation: Simulation | None = None
        try:
            costs = load_costs(Path(os.environ.get(COSTS_VARIABLE) or DEFAULT_FILE))
            self.costs = override_costs(
                costs, {name: cost for name, cost in shape.simulated.items() if name not in SWITCHES}
            )
        except ValueError as error:
            raise TargetError(str(error)) from None

    def describe(self) -> Deployment:
        result = super().describe()
        label = self.entry.label or f"{result.label}, simulated"
        mode = "thread" if self.shape.sync_mode == "thread" else "inline"
        offered = self.spec.capabilities
        uses_followers = offered.routing != "leader" or offered.follower_writes or self.shape.consistency == "stale"
        return msgspec.structs.replace(
            result,
            target="simulated",
            label=label,
            simulated=True,
            sync_mode=mode,
            node={**result.node, "costs": msgspec.to_builtins(self.costs)},
            reads_rerouted=self._reroutes_reads(),
            leaves_silent_followers=offered.total_order and uses_followers,
        )

    def _reroutes_reads(self) -> bool:
        """Return `Deployment.reads_rerouted`. In 0.7.0, reads went to the leader unless the protocol had local ones."""
        shape, capabilities = self.shape, self.capabilities
        if capabilities.routing != "leader" or shape.consistency == "log":
            return False
        if shape.simulated.get(LEADER_READS):
            return capabilities.local_reads
        if shape.consistency == "stale":
            return not capabilities.local_reads
        may_use_followers = capabilities.follower_reads and shape.consistency in {"linearizable", "read-index"}
        return capabilities.local_reads or (may_use_followers and bool(shape.topology))

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        if any(fault.get("kind") not in FAULT_KINDS for fault in faults):
            return f"simulated benchmarks do not support faults other than {', '.join(FAULT_KINDS)}: use a real cluster"
        for name in UNSUPPORTED_SETTINGS:
            if getattr(self.shape, name) != getattr(ClusterShape(), name):
                return f"simulated benchmarks do not support cluster.{name}: leave it out, or use a real cluster"
        if self.spec.capabilities.registers and self.linearizable and self.shape.consistency == "stale":
            return f"{self.spec.name} is a register protocol, for which simulated benchmarks do not support stale reads"
        return super().refusal(workload, faults)

    def start(self, folder: Path) -> None:
        shape = msgspec.structs.replace(self.shape, replicas=self.replicas)
        with _fail_run_on_error():
            self._simulation = Simulation(
                self.spec,
                shape,
                topology=load_topology(shape.topology) if shape.topology else None,
                costs=self.costs,
                seed=self.seed,
            )
            self._simulation.start()

    def generate(self, specs: Sequence[GeneratorSpec]) -> tuple[list[GeneratorResult], Window]:
        """Simulate a run. A closed loop whose window turns out too short for its latency is repeated with a longer one.

        Latency follows the costs, and a calibration on a busy machine makes them several times higher.
        """
        outputs, window = self._generate(specs)
        load, in_flight = specs[0].load, sum(spec.in_flight for spec in specs)
        for _ in range(REPEATS_MAX if load.loop == "closed" and not self.faults else 0):
            total = sum(each.measured.total for each in outputs)
            if not total or sum(each.measured.operations for each in outputs) >= LATENCIES_MIN * in_flight:
                break
            assert self._simulation is not None
            latency_s = in_flight * (self._simulation.world.now - window.start) / total  # Little's law
            warm_up_s, seconds = max(load.warm_up_s, latency_s), max(2 * load.seconds, LATENCIES * latency_s)
            load = msgspec.structs.replace(load, warm_up_s=warm_up_s, seconds=seconds)
            self.start(Path())
            self.place_leader()
            outputs, window = self._generate([msgspec.structs.replace(spec, load=load) for spec in specs])
        return outputs, window

    def _generate(self, specs: Sequence[GeneratorSpec]) -> tuple[list[GeneratorResult], Window]:
        assert self._simulation is not None
        with _fail_run_on_error():
            return self._simulation.generate(specs, parse_faults(self.faults))

    def simulate_reads(self, keys: Sequence[bytes], in_flight: int) -> tuple[list[FinalRead], str]:
        assert self._simulation is not None
        reads: list[FinalRead] = []
        try:
            for first in range(0, len(keys), in_flight):
                reads += self._simulation.read(keys[first : first + in_flight])
        except (SimulationLimit, RunawayWorld) as error:
            return reads, str(error)
        except Exception as error:
            raise _crash_error(error) from error
        return reads, "" if len(reads) == len(keys) else f"{len(keys) - len(reads)} reads failed"

    def place_leader(self) -> None:
        assert self._simulation is not None
        wanted = self.leading_region
        if wanted:
            with _fail_run_on_error():
                placed = self._simulation.place_leader(wanted)
            if not placed and self.shape.leader:
                raise TargetError(f"the leader could not be placed in {wanted}")

    def counted(self) -> dict[str, int]:
        assert self._simulation is not None
        return self._simulation.counters

    def fault_events(self) -> list[FaultEvent]:
        assert self._simulation is not None
        return self._simulation.fault_events

    def led_by(self) -> tuple[str, str]:
        assert self._simulation is not None
        if not self.led:
            return "", ""
        return self._simulation.led_by[0], self._simulation.led_by[-1]

    def note(self) -> str:
        costs = self.costs
        figures = ", ".join(
            f"{name.removesuffix('_s').replace('_', ' ')} {getattr(costs, name) * 1e6:.4g}"
            for name in costs.__struct_fields__
            if name.endswith("_s")
        )
        origin = (
            f"measured {costs.measured} on {costs.machine.processor or costs.machine.architecture}, "
            f"misfit {costs.misfit:.0%}"
            if costs.measured
            else "defaults: not calibrated on this machine (`synod bench calibrate`)"
        )
        return f"Cost constants of the simulated runs, in µs: {figures} ({origin})."

    def used(self) -> list[Resources]:
        assert self._simulation is not None
        return self._simulation.resources

    def network(self) -> Network | None:
        return None if self._simulation is None else self._simulation.network()

    def url(self, region: str) -> str:
        return "simulated:"

    def stop(self) -> None:
        simulation, self._simulation = self._simulation, None
        if simulation is not None:
            simulation.interrupt()  # aborts a run on another thread

    def dead(self) -> list[str]:
        return []

    def logs(self, lines: int) -> dict[str, list[str]]:
        return {}

    def agreement(self, keys: Sequence[bytes]) -> Digests:
        assert self._simulation is not None
        simulation = self._simulation
        if len(simulation.replicas) < 2:
            return "not compared", "fewer than two replicas are running"
        try:
            if self.spec.capabilities.registers:
                requested = keys[:REGISTERS_COMPARED_MAX]
                if not requested:
                    return "not compared", NO_KEYS
                message = describe_difference(simulation.read_through(requested), ordered=False)
                return (
                    ("differ", message)
                    if message
                    else ("agree", f"{counted(len(requested), 'key')} read the same through each replica")
                )
            same, message = compare(simulation.replica_digests())
        except (SimulationLimit, RunawayWorld) as error:
            return "not compared", str(error)
        except Exception as error:
            raise _crash_error(error) from error
        if same is None:
            return "not compared", message
        if same:
            return "agree", message
        result = describe_difference(simulation.applied(keys), ordered=self.spec.capabilities.total_order)
        return "differ", result or message + KEYS_MATCH

    def processes(self) -> dict[str, int]:
        return {}
