"""The steps that a suite adds when it runs on the machines of a hosts file."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from bench.load import clocks
from bench.load.generator import GeneratorSpec
from bench.results import Clock, Skipped
from bench.runs.planning import Plan, SuitePlan
from bench.suites.config import ClusterShape
from bench.targets import Target, clusters, find_target
from deploy import ClusterLayout
from deploy.configuration.hosts import HostsError, load_hosts
from deploy.containers.host_setup import inspect_engine, prepare
from deploy.drivers import DriverError, find_driver
from deploy.drivers.hosts import on_each
from deploy.local_cluster.shaping import ShapingError, why_no_netem
from deploy.local_cluster.supervisor import SAVED_LOG_LINES

LOGS: Final = "logs"
"""Subdirectory of the results that holds the replicas' logs, by run."""


class HostsUnavailable(Exception):
    """The hosts cannot run the suite. Nothing was started."""


def prepare_hosts(planned: SuitePlan, say: Callable[[str], None]) -> list[str]:
    """Check the hosts of all plans and ship their images, and return notes that describe the hosts.

    Plans that need netem are moved to the skipped ones if a host lacks it. Raises `HostsUnavailable`.
    """
    notes = []
    for path in dict.fromkeys(plan.shape.hosts for plan in planned.plans if plan.shape.hosts):
        plans = [plan for plan in planned.plans if plan.shape.hosts == path]
        targets = {plan.deployment: find_target(plan.entry.target)(plan.entry, plan.shape) for plan in plans}
        try:
            hosts = load_hosts(path)
            on_each(hosts, inspect_engine)  # before an image is built for them
            images = list(dict.fromkeys(image for target in targets.values() for image in target.images()))
            notes += [f"Host {engine.text()}." for engine in prepare(hosts, images, say)]
            if shaped := [plan for plan in plans if _needs_netem(plan)]:
                layout = ClusterLayout(cluster="", driver="hosts", protocol="", image=images[0], hosts=hosts)
                if why_no_netem(find_driver(layout.driver), layout):
                    _skip(planned, shaped)
        except (DriverError, HostsError, ShapingError) as error:
            raise HostsUnavailable(f"{error}; nothing was started") from None
    return notes


def _needs_netem(plan: Plan) -> bool:
    by_kernel_only = clusters.shaping_of(plan.shape) == "netem" or find_target(plan.entry.target).rpc == "etcd"
    return by_kernel_only and clusters.is_shaped(plan.shape)


def _skip(planned: SuitePlan, plans: Sequence[Plan]) -> None:
    reason = clusters.without_netem("its links", "a host's kernel has none")
    skipped = {plan.id for plan in plans}
    planned.plans = [plan for plan in planned.plans if plan.id not in skipped]
    if not planned.plans:
        raise ShapingError(f"{plans[0].label}: {reason}")
    planned.skipped += dict.fromkeys(Skipped(experiment=p.experiment.name, label=p.label, reason=reason) for p in plans)


def lost(shape: ClusterShape) -> str:
    """Return the hosts that no longer respond, with the reasons; empty if all do."""
    try:
        on_each(load_hosts(shape.hosts), inspect_engine)
    except (DriverError, HostsError) as error:
        return str(error)
    return ""


def collect_logs(target: Target, directory: Path, run_id: str) -> None:
    """Copy the end of each replica's log into the results directory, since its container will be removed."""
    for name, lines in target.logs(SAVED_LOG_LINES).items():
        path = directory / LOGS / run_id / f"{name.replace(' ', '-')}.log"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")


def clock_records(
    offsets: Sequence[tuple[clocks.Offset, clocks.Offset]], specs: Sequence[GeneratorSpec], layout: ClusterLayout
) -> list[Clock]:
    """Return the results' records of the generators' clock offsets before and after a run."""
    records = []
    for spec, (before, after) in zip(specs, offsets, strict=False):
        place = layout.place(spec.region, spec.client)
        assert place is not None
        records.append(
            Clock(
                generator=spec.client + 1,
                host=layout.host(place.engine).name,
                offset_before_ms=1e3 * before.middle,
                uncertainty_before_ms=1e3 * before.uncertainty,
                offset_after_ms=1e3 * after.middle,
                uncertainty_after_ms=1e3 * after.uncertainty,
                widened_ms=2e3 * clocks.during(before, after).uncertainty,
            )
        )
    return records
