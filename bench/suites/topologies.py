"""Moves an experiment to another topology, for ``synod bench suite --topology``."""

from __future__ import annotations

from msgspec.structs import replace

from bench.suites.config import Experiment, SuiteError
from deploy.emulation.topology import TopologyError, load_topology


def on_topology(experiment: Experiment, name: str, leader: str | None) -> Experiment:
    """Return the experiment on the topology ``name``. ``leader`` is the requested region, if any. Raises `SuiteError`.

    The former leading region, if absent, is replaced by the new one. Loads are raised to one operation per generator.
    """
    cluster, load, sweep, faults = experiment.cluster, experiment.load, experiment.sweep, experiment.faults
    try:
        topology = load_topology(name)
        former = (not leader and cluster.leader) or load_topology(cluster.topology or name).region_of(0)
    except TopologyError as error:
        raise SuiteError(str(error)) from None
    if former not in topology.replica_regions:
        cluster = replace(cluster, leader=leader or topology.region_of(0))
        faults = [fault | {"region": cluster.leader} if fault.get("region") == former else fault for fault in faults]
    generators = load.processes * (sum(map(bool, load.clients.values())) or load.regions or len(topology.regions.names))
    load = replace(load, in_flight=max(load.in_flight, generators))
    if load.saturation is not None:
        load = replace(load, saturation=replace(load.saturation, first=max(load.saturation.first, generators)))
    if sweep is not None and sweep.axis == "load.in_flight":
        raised = (max(value, generators) if isinstance(value, int) else value for value in sweep.values)
        sweep = replace(sweep, values=list(dict.fromkeys(raised)))
    return replace(experiment, cluster=replace(cluster, topology=name), load=load, sweep=sweep, faults=faults)
