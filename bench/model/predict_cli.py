"""The command ``synod model predict``, for the Synod model and for that of the SIGMOD 2019 study."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from bench.output import print_json, print_table
from synod.cli.arguments import OutputPath, reject_options

from .errors import ModelError, Saturated, check_topology

if TYPE_CHECKING:
    from .calibration import Calibration
    from .network_latency import NetworkTime
    from .rounds import Round
    from .synod_model import Deployment, PredictedPoint


@click.command()
@click.option("--protocol", required=True, help="Protocol name.")
@click.option("--replicas", type=int, default=3, show_default=True, help="Cluster size.")
@click.option("--topology", default=None, help="A topology's name, .toml file or table of pings; default: loopback.")
@click.option("--leader", default=None, help="The leader's region; default: the first.")
@click.option(
    "--workload", default=None, help="Workload name or file that supplies the write fraction, value size and conflicts."
)
@click.option(
    "--in-flight",
    "in_flight",
    default="1,16,64,256,512",
    show_default=True,
    help="Closed loop: operations in flight, comma-separated.",
)
@click.option("--rate", "rates", default=None, help="Open loop: operations per second, comma-separated.")
@click.option(
    "--durability",
    type=click.Choice(["sync", "none"]),
    default="sync",
    show_default=True,
    help="Whether commits are synced to disk.",
)
@click.option("--batch-max", type=int, default=512, show_default=True, help="Maximum operations per command.")
@click.option("--q2", type=int, default=None, help="FPaxos: phase-2 quorum.")
@click.option("--zone-failures", type=int, default=0, show_default=True, help="WPaxos, VPaxos, WanKeeper: f_z.")
@click.option("--conflict", type=float, default=None, help="The fraction of conflicting operations, 0 to 1.")
@click.option("--locality", type=float, default=None, help="The fraction of local operations, 0 to 1.")
@click.option("--write-share", type=float, default=None, help="The fraction of writes, 0 to 1.")
@click.option(
    "--calibration",
    type=click.Path(dir_okay=False, path_type=Path),
    default=None,
    help="Calibration file; default: data/calibration.json.",
)
@click.option("--study", is_flag=True, help="Use the model and constants of the SIGMOD 2019 study (open loop, M/D/1).")
@click.option(
    "--plot", type=OutputPath(parents=True), default=None, help="Plot latency against throughput to this file."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def predict(
    *,
    in_flight: str,
    rates: str | None,
    calibration: Path | None,
    study: bool,
    plot: Path | None,
    as_json: bool,
    **fields: Any,
) -> None:
    """Predict throughput and latency by region.

    By default this uses the Synod model with this machine's calibration (`synod model calibrate`); --study uses the
    model and constants of the SIGMOD 2019 study. A rate beyond capacity is an error that states the capacity.
    """
    if study:
        unknown = ("workload", "in_flight", "durability", "batch_max", "calibration")
        reject_options("cannot be used with --study, whose model does not have it", *unknown)
    elif rates is not None:
        reject_options("is for a closed loop, and --rate for an open one: give one of them", "in_flight")
    protocol, replicas, durability = fields["protocol"], fields["replicas"], fields["durability"]
    try:
        if study:
            given = {name: fields[name] for name in _StudyCase.__struct_fields__ if fields[name] is not None}
            _predict_study(_StudyCase(**given), rates, as_json, plot)
            _warn_of_ignored_links(fields["topology"])
            return
        deployment = _deployment(**fields)
        points = _predict_build(deployment, _calibration(calibration), in_flight, rates)
        _warn_of_ignored_links(fields["topology"])
    except (ModelError, ValueError, LookupError) as error:
        raise click.ClickException(str(error)) from None
    if plot is not None:
        _plot(plot, f"{protocol}, {replicas} replicas", points)
    if as_json:
        print_json(points)
        return
    regions = [entry.region for entry in points[0].regions if entry.region]
    columns = [
        "in flight",
        "operations/s",
        "latency ms",
        "batch",
        "bottleneck",
        *(f"{region} ms" for region in regions),
    ]
    rows = [
        [
            f"{point.in_flight:.0f}",
            f"{point.throughput:,.0f}",
            f"{point.latency_ms:.2f}",
            f"{point.batch:.0f}",
            point.limit,
            *(f"{entry.latency_ms:.2f}" for entry in point.regions if entry.region),
        ]
        for point in points
    ]
    print_table(f"{protocol}, {replicas} replicas, {durability}: predicted for this machine", columns, rows)
    parts = points[-1].parts_ms
    where = f" in {regions[0]}" if regions else ""
    print_table(
        f"latency breakdown{where} at {points[-1].in_flight:.0f} in flight",
        ("part", "ms"),
        [(name, f"{value:.3f}") for name, value in parts.items()],
    )


def _warn_of_ignored_links(name: str | None) -> None:
    """Warn if the topology's links have more than a delay, which is all that either model knows of them."""
    from deploy.emulation.topology import load_topology

    if name is None:
        return
    topology = load_topology(name)
    regions = topology.regions.names
    links = [topology.link_between(one, other) for one in regions for other in regions]
    fields = {"jitter": "jitter_ms", "loss": "loss"}
    if ignored := [title for title, field in fields.items() if any(getattr(link, field) for link in links)]:
        listed = " and ".join(ignored)
        click.echo(
            f"warning: the model ignores the topology's {listed}, so a run may be slower than predicted. "
            "To include the links' effects, use `synod bench run --target simulated`.",
            err=True,
        )


class _StudyCase(msgspec.Struct, frozen=True, kw_only=True):
    protocol: str
    replicas: int
    topology: str | None = None
    leader: str | None = None
    q2: int | None = None
    zone_failures: int
    conflict: float = 0.0
    locality: float | None = None
    write_share: float = 1.0


def _study_round(case: _StudyCase) -> tuple[Round, list[NetworkTime]]:
    from deploy.emulation.topology import load_topology

    from . import quorum_latency
    from .network_latency import NetworkTime, network_ms
    from .rounds import round_of

    topology = None if case.topology is None else load_topology(case.topology)
    check_topology(topology)
    zones = 3 if topology is None else len(topology.replica_regions)
    result = round_of(
        case.protocol,
        case.replicas,
        q2=case.q2,
        zones=min(zones, case.replicas),
        zone_failures=case.zone_failures,
        conflict=case.conflict,
        write_share=case.write_share,
    )
    if topology is None:
        waited = result.phases * quorum_latency.lan_ms(case.replicas, result.quorum)
        return result, [NetworkTime(region="lan", to_leader_ms=quorum_latency.STUDY_LAN_MEAN_MS, quorum_ms=waited)]
    return result, network_ms(
        case.protocol,
        topology,
        case.replicas,
        leader=case.leader,
        q2=case.q2,
        zone_failures=case.zone_failures,
        conflict=case.conflict,
        locality=case.locality,
        write_share=case.write_share,
    )


def _predict_study(case: _StudyCase, rates: str | None, as_json: bool, plot: Path | None) -> None:
    from . import queueing
    from .figures import Figure, Series, draw
    from .message_costs import STUDY_CODE, STUDY_FIGURES
    from .rounds import capacity, service_ms

    result, networks = _study_round(case)
    answers: list[dict[str, Any]] = []
    drawn: list[Series] = []
    for costs in (STUDY_FIGURES, STUDY_CODE):
        limit = capacity(result, costs)
        requested = _numbers("--rate", rates) if rates else [limit * load for load in (0.1, 0.25, 0.5, 0.75, 0.9)]
        line: list[tuple[float, float]] = []
        for rate in requested:
            try:
                queued = queueing.md1(rate / result.leaders, service_ms(result, costs) / 1e3) * 1e3
            except Saturated:
                raise Saturated(rate, limit) from None
            served = queued + service_ms(result, costs)
            latencies = {entry.region: entry.total_ms + served for entry in networks}
            mean = sum(latencies.values()) / len(latencies)
            line.append((rate, mean))
            answers.append(
                {"constants": costs.name, "rate": rate, "capacity": limit, "latency_ms": mean, "regions_ms": latencies}
            )
        drawn.append(
            Series(
                label=costs.name, x=tuple(x for x, _ in line), y=tuple(y for _, y in line), dashed=costs is STUDY_CODE
            )
        )
    if plot is not None:
        draw(
            Figure(
                name="prediction",
                title=f"{case.protocol}, {case.replicas} replicas: the study's model",
                x_label="throughput (operations/s)",
                y_label="mean latency (ms)",
                series=tuple(drawn),
            ),
            plot,
        )
    if as_json:
        print_json(answers)
        return
    regions = list(answers[0]["regions_ms"])
    print_table(
        f"{case.protocol}, {case.replicas} replicas: the study's model",
        ["constants", "operations/s", "of capacity", "latency ms", *(f"{region} ms" for region in regions)],
        [
            [
                answer["constants"],
                f"{answer['rate']:,.0f}",
                f"{answer['rate'] / answer['capacity']:.0%}",
                f"{answer['latency_ms']:.2f}",
                *(f"{answer['regions_ms'][region]:.2f}" for region in regions),
            ]
            for answer in answers
        ],
    )


def _numbers(option: str, text: str) -> list[float]:
    try:
        result = [float(part) for part in text.split(",")]
    except ValueError:
        raise ModelError(f"{option}: {text!r} is not a list of numbers, such as 1,16,64") from None
    for number in result:
        if not number > 0:
            raise ModelError(f"{option}: {number:g} is not above 0")
    return result


def _calibration(path: Path | None) -> Calibration:
    from .calibration_files import DEFAULT_FILE, load

    return load(path or DEFAULT_FILE)


def _deployment(*, topology: str | None, workload: str | None, **fields: Any) -> Deployment:
    from deploy.emulation.topology import load_topology

    from .errors import share
    from .synod_model import Deployment

    given = {name: value for name, value in fields.items() if value is not None}
    if workload is not None:
        given = _from_workload(workload) | given
    for name in ("conflict", "locality", "write_share"):
        if name in given:
            share(name, given[name])
    return Deployment(topology=None if topology is None else load_topology(topology), **given)


def _from_workload(name: str) -> dict[str, Any]:
    """Return a workload's write fraction, conflict fraction and value size."""
    from bench.workloads.config import load_workload

    workload = load_workload(name)
    result: dict[str, Any] = {
        "write_share": sum(share for kind, share in workload.shares.items() if kind not in {"read", "scan"}),
        "value_bytes": workload.value.bytes,
    }
    if workload.conflict is not None:
        result["conflict"] = workload.conflict.percent / 100
    return result


def _predict_build(
    deployment: Deployment, constants: Calibration, in_flight: str, rates: str | None
) -> list[PredictedPoint]:
    from .synod_model import closed_loop, open_loop

    if rates is not None:
        return [open_loop(constants, deployment, rate) for rate in _numbers("--rate", rates)]
    return [closed_loop(constants, deployment, count) for count in _numbers("--in-flight", in_flight)]


def _plot(path: Path, title: str, points: Sequence[PredictedPoint]) -> None:
    from .figures import Figure, Series, draw

    draw(
        Figure(
            name="prediction",
            title=f"{title}: predicted",
            x_label="throughput (operations/s)",
            y_label="mean latency (ms)",
            series=(
                Series(
                    label="predicted",
                    x=tuple(point.throughput for point in points),
                    y=tuple(point.latency_ms for point in points),
                ),
            ),
        ),
        path,
    )
