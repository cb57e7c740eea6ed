"""Executes one benchmark run on a started target: sets up the network, applies load and faults, and verifies."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from bench import results
from bench.load import etcd_client
from bench.load.generator import GeneratorResult, GeneratorSpec
from bench.load.generator_pool import GeneratorPool
from bench.load.history import WHOLE_MAX
from bench.load.measurements import Window, longest_pause, merge
from bench.results import Resources, RunResult, RunVerdict, Stage
from bench.results.error_reasons import merge_reasons
from bench.runs.attribution import Observer, assign_client_shares
from bench.runs.fault_impact import measure_impacts
from bench.runs.fault_phases import measure_phases
from bench.runs.faults import Timeline, make_timeline
from bench.runs.hosts import clock_records
from bench.runs.networks import Shaper
from bench.runs.planning import Plan
from bench.runs.process_usage import MachineMeter, Meter
from bench.runs.routes import Route, plan_routes, requests_by_endpoint
from bench.runs.status_polling import create_poller
from bench.runs.verification import has_canaries, verify, whole_max
from bench.suites.faults import RECONFIGURATIONS, parse_faults
from bench.targets import Target
from bench.targets.plugin import PluginMembers, PluginTarget, leader_region
from deploy.emulation.topology import load_topology
from deploy.local_cluster.shaping import MESSAGE_LOSS
from replica.system.threads import run_to_completion

RECOVERY_S: Final = 10.0
"""How long after the last fault, or its healing, the history must go on."""

BUSY_GENERATOR: Final = 0.9
"""A plug-in's client has no ceiling, and is the bottleneck if its generator uses this share of a core."""

HEAD_BYTES_MAX: Final = 256 << 20
"""Approximate limit of the values that a generator keeps beyond the sample."""


async def measure(plan: Plan, target: Target, run: RunResult, *, ceiling: float, directory: Path) -> None:
    """Apply the plan's load to the target, and store the measurements and the verdict in ``run``.

    ``ceiling`` is the generator's maximum throughput at this load, or 0. The history is written to ``directory``.
    """
    if plan.load.request:
        await _measure_request(plan, target, run)
        return
    async with AsyncExitStack() as stack:
        shaper = await _set_up_network(plan, target, run)
        await asyncio.to_thread(target.place_leader)
        timeline: Timeline | None = None
        if plan.experiment.faults and target.cluster is not None:
            timeline = make_timeline(plan.experiment.faults, target.cluster)
        elif plan.experiment.faults and isinstance(target, PluginTarget):
            timeline = Timeline(parse_faults(plan.experiment.faults), PluginMembers(target))
        probe = Probe(target, timeline)
        routes = await asyncio.to_thread(plan_routes, plan, target, shaper)
        outputs, window = await generate(stack, plan, target, shaper, routes=routes, timeline=timeline, probe=probe)
        if target.cluster is None and not target.simulated:  # no replica's counter is read
            run.requests_sent = requests_by_endpoint(target, routes, [each.requests for each in outputs])
        run.faults = target.fault_events() if timeline is None else timeline.events()
        _record_link_warnings(plan, run, shaper)
    run.stages, run.resources, run.counters = probe.stages, probe.resources, probe.counters
    run.leader, run.leader_at_end = probe.leader, probe.leader_at_end
    if probe.clocks:
        run.clocks, widest = probe.clocks, max(each.widened_ms for each in probe.clocks)
        run.notes.append(f"the hosts' clocks differ, so the history's intervals were widened by up to {widest:.1f} ms")
    run.resources += [
        Resources(
            name=f"generator {number}",
            role="generator",
            cpu_user_s=each.cpu_user_s,
            cpu_system_s=each.cpu_system_s,
            memory_bytes=each.memory_bytes,
        )
        for number, each in enumerate(outputs, 1)
    ]
    _summarize(plan, run, outputs, window, ceiling)
    if target.cluster is not None:
        assign_client_shares(run.stages, target.cluster.layout, run.client_shares)
    busiest_s = max(output.cpu_user_s + output.cpu_system_s for output in outputs)
    if isinstance(target, PluginTarget) and busiest_s > BUSY_GENERATOR * plan.load_s:
        run.harness_limited = True
        run.notes.append(f"client-bound: the client of {plan.label} used a whole core; raise load.processes")
    await verify(plan, target, run, outputs, window, directory=directory)


async def _measure_request(plan: Plan, target: Target, run: RunResult) -> None:
    """Measure one request of etcd's Go client. Every target's processes are metered alike, from outside."""
    endpoints = await asyncio.to_thread(target.url, "")
    async with etcd_client.run_generator(endpoints, plan.workload, plan.load, plan.seed) as generator:
        servers, client = Meter(target.processes()), Meter({"generator 1": generator.pid})
        window = generator.start()
        await asyncio.sleep(window.measured_from - time.monotonic())
        servers.begin()
        client.begin()
        await asyncio.sleep(window.measured_to - time.monotonic())
        run.resources = [*servers.end(), *(replace(each, role="generator") for each in client.end())]
        measured = await generator.finish(window)
    run.summary, run.series, run.latencies = merge([("", measured)], window, open_loop=False)
    run.measured_s = (window.measured_from - window.start, window.measured_to - window.start)
    run.errors, run.error_reasons = measured.errors, measured.error_reasons
    run.verdict = RunVerdict(answer="unknown", reason="etcd's Go client records no history; replicas are compared")
    run.verdict.digests, run.verdict.digest_detail = await asyncio.to_thread(target.digests)


async def _set_up_network(plan: Plan, target: Target, run: RunResult) -> Shaper | None:
    """Shape the links between regions, and record their measured round trips."""
    run.network = target.network()
    hosts = target.emulated_hosts
    if hosts is None:
        return None
    shaper = Shaper(hosts)
    if plan.shares_deployment and hosts.layout.places and plan.regions in target.measured_networks:
        run.network = replace(target.measured_networks[plan.regions])  # in containers, measuring takes seconds
        return shaper
    if plan.shape.runtime != "process":
        refused = await run_to_completion(hosts.place_clients, plan.regions)
        if refused:
            run.notes.append(f"load generators ran on this machine: {refused}")
        run.deployment = target.describe()
    if not plan.shape.topology:
        return shaper
    await shaper.start()

    run.network = await shaper.measure()
    run.network.congestion_control = await asyncio.to_thread(hosts.congestion_control)
    if run.network.shaper == "transport" and target.cluster is not None:
        run.network.fallback = "; ".join(note for note in target.cluster.notes if note != MESSAGE_LOSS)
    if plan.shares_deployment:
        target.measured_networks[plan.regions] = replace(run.network)
    return shaper


def _record_link_warnings(plan: Plan, run: RunResult, shaper: Shaper | None) -> None:
    """Record in which ways the links did not behave like real ones."""
    if run.network is None or not plan.shape.topology:
        return
    topology = load_topology(plan.shape.topology)
    run.network.drops_packets = topology.lossy or topology.limits_bandwidth
    if run.network.shaper in {"transport", "simulated"} and topology.lossy:
        run.network.message_loss = MESSAGE_LOSS
    if shaper is not None:
        run.network.relay_lag = shaper.relay_lag


async def generate(
    stack: AsyncExitStack,
    plan: Plan,
    target: Target,
    shaper: Shaper | None,
    *,
    routes: Sequence[Route],
    timeline: Timeline | None = None,
    probe: Probe | None = None,
) -> tuple[list[GeneratorResult], Window]:
    """Run the plan's load with the faults of ``timeline``, while ``probe`` samples resource usage."""
    regions = [region for region in plan.regions for _ in range(plan.load.processes)]
    specs = [_spec(plan, target, routes[client], region, client) for client, region in enumerate(regions)]
    if target.simulated:
        outputs, window = await asyncio.to_thread(target.generate, specs)
        if probe is not None:
            probe.resources, probe.counters = target.used(), target.counted()
            probe.leader, probe.leader_at_end = target.led_by()
        return outputs, window
    specs = await asyncio.to_thread(target.prepare, specs)
    pool = await stack.enter_async_context(_generator_pool(specs, target))
    await pool.ready()
    await asyncio.to_thread(target.preloaded)
    if shaper is not None:
        await shaper.begin_load()
    window = pool.start(plan.load)
    watching: asyncio.Task[None] | None = None
    if probe is not None:
        watching = asyncio.create_task(probe.watch(window))
    poller = create_poller(target, parse_faults(plan.experiment.faults))
    polling = None if poller is None else asyncio.create_task(poller.poll(window))
    try:
        if timeline is not None:
            await timeline.start(window.start)
        outputs = await pool.finish(plan.load.timeout_s)
        if shaper is not None:
            await shaper.end_load()
        if probe is not None and target.cluster is not None and plan.shape.hosts:
            probe.clocks = clock_records(pool.offsets, specs, target.cluster.layout)
        if watching is not None:
            await watching  # on a busy machine the probe may outlast the load
    finally:
        if polling is not None:
            polling.cancel()
        if timeline is not None:
            await asyncio.shield(timeline.stop())
        if watching is not None:
            watching.cancel()
    if poller is not None and polling is not None and timeline is not None:
        await asyncio.wait([polling])
        if not polling.cancelled():
            polling.result()  # raises what ended it early
        poller.commits.annotate(timeline.events())
    return outputs, window


def _generator_pool(specs: list[GeneratorSpec], target: Target) -> GeneratorPool:
    """Create the generators, inside their regions' networks if the cluster has client locations."""
    cluster = target.emulated_hosts
    if cluster is None or not cluster.layout.places:
        return GeneratorPool(specs)
    image = cluster.layout.image
    return GeneratorPool(
        specs,
        lambda spec, arguments, environment: cluster.python_in(spec.region, arguments, environment, spec.client),
        own_clocks=bool(cluster.layout.hosts),
        hint=f" (in image {image}: rebuild it with `synod cluster image`)" if image else "",
    )


def _spec(plan: Plan, target: Target, route: Route, region: str, client: int) -> GeneratorSpec:
    fraction = plan.experiment.history.fraction
    if plan.workload.preload:  # the preload of the sampled keys is recorded too, and must fit
        fraction = min(fraction, plan.experiment.history.operations_max / plan.workload.keys)
    recovered_s = [fault.at_s + fault.for_s + RECOVERY_S for fault in parse_faults(plan.experiment.faults)]
    return GeneratorSpec(
        rpc=target.rpc,
        url=route.url,
        nearest_urls=route.nearest_urls,
        spread=route.spread,
        workload=plan.workload,
        load=plan.load,
        seed=plan.seed,
        client=client,
        clients=plan.clients,
        in_flight=plan.in_flight_by_generator()[client],
        rate=plan.load.rate / (plan.load.processes / plan.client_shares[region] if plan.load.clients else plan.clients),
        region=region,
        region_index=plan.regions.index(region),
        regions=len(plan.regions),
        prefix=plan.prefix,
        consistency=plan.shape.consistency,
        fraction=fraction,
        head=_head(plan) if 0 < fraction < 1 else 0,
        operations_max=plan.experiment.history.operations_max // plan.clients,
        cover_s=min(plan.load_s, max(recovered_s, default=0.0)),
        preload=plan.preloads(client),
        canaries=has_canaries(plan, target) and client % plan.load.processes == 0,
        scratch=str(target.cluster.folder.absolute()) if plan.workload.calls and target.cluster is not None else "",
    )


def _head(plan: Plan) -> int:
    """Return how many of its first operations a generator records, so that a small run can be checked whole."""
    workload = plan.workload
    values = workload.scans.length if "scan" in workload.shares else 1
    most = whole_max(plan) if whole_max(plan) > WHOLE_MAX else min(WHOLE_MAX, plan.experiment.history.operations_max)
    if workload.replayed is not None and workload.keys > most:
        return 0  # it has at least as many calls, so it will not be checked whole
    return min(most, HEAD_BYTES_MAX // (values * workload.value.bytes))


def _summarize(plan: Plan, run: RunResult, outputs: list[GeneratorResult], window: Window, ceiling: float) -> None:
    open_loop = plan.load.loop == "open"
    regions = [region for region in plan.regions for _ in range(plan.load.processes)]
    parts = [(region, each.measured) for region, each in zip(regions, outputs, strict=True)]
    run.client_shares = {region: share for region, share in plan.client_shares.items() if region}
    run.sessions = max(each.sessions for each in outputs)
    run.call_shares = plan.workload.shares if plan.workload.calls else {}
    run.summary, run.series, run.latencies = merge(
        parts, window, open_loop=open_loop, client_shares=run.client_shares, call_shares=run.call_shares
    )
    run.measured_s = (window.measured_from - window.start, window.measured_to - window.start)
    for fault in run.faults:
        if not fault.error and fault.kind != "heal" and run.measured_s[0] <= fault.at_s < run.measured_s[1]:
            until_s = run.measured_s[1] if fault.until_s is None else fault.until_s
            if fault.kind in RECONFIGURATIONS and until_s > run.measured_s[1]:
                continue  # its pause comes last, so any earlier one has another cause
            fault.pause_s = longest_pause((each.measured for each in outputs), fault.at_s, until_s)
    callers = None if open_loop else plan.in_flight_by_generator()
    run.impacts = measure_impacts(parts, run.faults, run.measured_s, callers)
    run.phases = measure_phases(parts, run.faults, run.measured_s, run.client_shares)
    for each in outputs:
        for name, count in each.measured.errors.items():
            run.errors[name] = run.errors.get(name, 0) + count
    run.error_reasons = merge_reasons(each.measured.error_reasons for each in outputs)
    if window.measured_s > plan.load.seconds * 1.001:
        run.notes.append(
            f"{plan.label}{f' at {plan.point.value}' if plan.point.axis else ''}: measured for "
            f"{window.measured_s:.3g} s instead of {plan.load.seconds:g} s, which is too short for its latency"
        )
    if open_loop:
        late = max(each.measured.late_ms for each in outputs)
        run.notes.append(f"half of the operations were sent within {late:.2f} ms of their intended time")
    run.ceiling = ceiling
    if run.ceiling and run.summary.throughput * results.CEILING_FACTOR > run.ceiling:
        run.harness_limited = True
        run.notes.append(f"client-bound: the load generator reaches {run.ceiling:,.0f}/s at most at this load")


class Probe:
    """Samples stage times, resource usage and the leader at both ends of the measurement interval."""

    def __init__(self, target: Target, timeline: Timeline | None = None) -> None:
        self.stages: list[Stage] = []
        self.resources: list[Resources] = []
        self.counters: dict[str, int] = {}
        self.leader = self.leader_at_end = ""
        self.clocks: list[results.Clock] = []
        self._meter = Meter(target.processes())
        self._target = target
        self._observer: Observer | None = None
        if target.cluster is not None:
            self._observer = Observer(target.cluster, timeline.unreachable if timeline else ())

    async def watch(self, window: Window) -> None:
        await asyncio.sleep(max(0.0, window.measured_from - time.monotonic()))
        self._meter.begin()
        machine = MachineMeter()
        machine.begin()
        if self._observer is not None:
            await self._observer.begin()
            self.leader = self._observer.leader
        elif isinstance(self._target, PluginTarget):
            self.leader = await asyncio.to_thread(leader_region, self._target)
        await asyncio.sleep(max(0.0, window.measured_to - time.monotonic()))
        self._meter.follow_restarts(self._target.processes())
        self.resources = self._meter.end()
        if isinstance(self._target, PluginTarget):
            self.resources.append(machine.end())
            self.leader_at_end = await asyncio.to_thread(leader_region, self._target)
        if self._observer is not None:
            self.stages, observed = await self._observer.end()
            self.counters, self.leader_at_end = self._observer.counters, self._observer.leader
            seen = {each.name for each in observed}
            self.resources = [*observed, *(each for each in self.resources if each.name not in seen)]
