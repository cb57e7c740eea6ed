"""The helpers that `test_simulated` shares with other tests."""

from typing import Any

from bench.load.generator import GeneratorResult, GeneratorSpec
from bench.load.measurements import Window, merge
from bench.results import Summary
from bench.simulated.costs import Costs
from bench.simulated.simulation import Simulation
from bench.suites.config import ClusterShape, Load
from bench.suites.faults import parse_faults
from bench.workloads.config import parse_workload
from deploy.emulation.topology import load_topology
from replica.consensus.registry import find_protocol

WRITES: dict[str, Any] = {"name": "writes", "writes": 1.0, "keys": 50}


def simulation(protocol: str = "multipaxos", replicas: int = 3, costs: Costs | None = None, **shape: Any) -> Simulation:
    described = ClusterShape(replicas=replicas, **shape)
    topology = load_topology(described.topology) if described.topology else None
    created = Simulation(find_protocol(protocol), described, topology=topology, costs=costs or Costs(), seed=3)
    created.start()
    return created


def load(
    cluster: Simulation,
    workload: dict[str, Any] = WRITES,
    *,
    fraction: float = 0.0,
    preload: bool = False,
    faults: tuple[str, ...] = (),
    **fields: Any,
) -> tuple[Summary, list[GeneratorResult], Window]:
    settings = Load(**{"seconds": 0.3, "warm_up_s": 0.1, "cool_down_s": 0.0, "in_flight": 8, **fields})
    regions = list(cluster.topology.regions.names) if cluster.topology is not None else [""]
    specs = [
        GeneratorSpec(
            rpc="simulated", url="", workload=parse_workload(workload), load=settings, seed=1, client=place,
            clients=len(regions), in_flight=settings.in_flight, rate=settings.rate / len(regions), region=region,
            region_index=place, regions=len(regions), prefix="p", fraction=fraction, operations_max=10_000,
            preload=tuple(range(len(regions))) if preload and place == 0 else (),
        )
        for place, region in enumerate(regions)
    ]  # fmt: skip
    result, window = cluster.generate(specs, parse_faults(faults))
    parts = [(region, each.measured) for region, each in zip(regions, result, strict=True)]
    summary, _, _ = merge(parts, window, open_loop=settings.loop == "open")
    return summary, result, window
