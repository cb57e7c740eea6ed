"""Decides which replicas each load generator of a run connects to. `bench.load.spreading` has the rules."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from bench.load.spreading import Spread, homes_of, spread_of
from bench.runs.networks import Shaper
from bench.runs.planning import Plan
from bench.shaping import SCHEME
from bench.targets import Target, clusters


class Route(NamedTuple):
    """The connections of one generator, as in `GeneratorSpec`."""

    url: str
    nearest_urls: tuple[str, ...] = ()
    spread: Spread = ""


def plan_routes(plan: Plan, target: Target, shaper: Shaper | None) -> list[Route]:
    """Return the route of each generator. A simulation chooses the replicas itself."""
    leader = target.cluster.leader() if target.cluster is not None and target.rpc == "etcd" else None
    routes, users = [], plan.in_flight_by_generator()
    for client in range(plan.clients):
        place, process = divmod(client, plan.load.processes)
        region = plan.regions[place]
        spread = planned_spread(plan, target, region)
        if shaper is None or target.cluster is None:
            url, nearest = target.url(region), target.nearest_urls(region) if spread else []
        elif target.rpc == "etcd":
            url = shaper.etcd_endpoints(region, client, leader)
            nearest = [shaper.etcd_endpoints(region, client, each) for each in shaper.nearest_replicas(region)]
        else:
            url = shaper.endpoints(region, client)
            nearest = [shaper.endpoints(region, client, home=each) for each in shaper.nearest_replicas(region)]
        if spread and nearest:
            # A user of a metadata mix stays at one replica, so a generator goes on where the previous one stopped.
            has_users = plan.workload.calls and not plan.load.pinned
            first = sum(users[client - process : client]) if has_users else process
            homes = homes_of(nearest, first, pinned=plan.load.pinned)
            # One session of Synod's client sends its writes to the leader, wherever it reads.
            is_whole = spread == "all" or (len(homes) == 1 and target.rpc == "session")
            routes.append(Route(homes[0], tuple(homes), "all") if is_whole else Route(url, tuple(homes), spread))
        else:
            routes.append(Route(url))
    return routes


def requests_by_endpoint(target: Target, routes: Sequence[Route], requests: Sequence[Sequence[int]]) -> dict[str, int]:
    """Add up each generator's `GeneratorResult.requests`. Return none if the target's client chose the members."""
    counts = Counter[str]()
    for route, sent in zip(routes, requests, strict=True):
        if route.spread:
            counts.update(dict(zip(route.nearest_urls, sent, strict=False)))
        if route.spread == "reads":
            counts[route.url if target.rpc == "etcd" else "the leader"] += sent[-1]
    if target.rpc == "plug-in":  # its ports may differ between the repetitions
        return {f"URL {number}": count for number, count in enumerate(counts.values(), 1)}
    named = Counter[str]()
    for url, count in counts.items():
        named[url.removeprefix(f"{SCHEME}://").partition(",")[0].partition("=")[0]] += count
    return dict(named)


def planned_spread(plan: Plan, target: Target, region: str) -> Spread:
    """Return what the clients in ``region`` may send to any of their nearest replicas."""
    if target.rpc == "plug-in":
        return "all"  # of those that it lists in `Target.nearest_urls`
    is_remote = target.rpc != "etcd" and region != clusters.leading_region(plan.shape)
    return spread_of(target.capabilities, plan.shape.consistency, plan.workload, is_remote=is_remote)
