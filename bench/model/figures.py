"""Computes and plots the model figures of the SIGMOD 2019 study: `synod model figures`.

Each `Figure` is a set of data series that can be printed as JSON or plotted. Where the authors' constants do not
reproduce their figures, both sets in `message_costs` are shown.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from deploy.emulation.topology import Topology, load_topology

from . import network_latency, queueing, quorum_latency
from .errors import Saturated
from .formulas import STUDY_TABLE, Strategy, capacity, load
from .message_costs import STUDY_CODE, STUDY_CODE_EPAXOS, STUDY_FIGURES, MessageCosts
from .rounds import Round, epaxos_capacity, round_of, service_ms
from .rounds import capacity as round_capacity

LAN_REPLICAS: Final = 9
CURVE_POINTS: Final = 40


class Series(msgspec.Struct, frozen=True, kw_only=True):
    """A line of a figure."""

    label: str
    x: tuple[float, ...]
    y: tuple[float, ...]
    dashed: bool = False


class Figure(msgspec.Struct, frozen=True, kw_only=True):
    """A figure's data series, title and axis labels."""

    name: str
    title: str
    x_label: str
    y_label: str
    series: tuple[Series, ...]


def _curve(label: str, result: Round, costs: MessageCosts, network_ms: float, *, dashed: bool = False) -> Series:
    """Latency against throughput up to 98 % of capacity, by M/D/1 at the leader: w_Q + s + D."""
    limit = round_capacity(result, costs)
    service = service_ms(result, costs)
    rates, latencies = [], []
    for step in range(1, CURVE_POINTS + 1):
        rate = limit * 0.98 * step / CURVE_POINTS
        try:
            waited = queueing.md1(rate / result.leaders, service / 1e3) * 1e3
        except Saturated:
            break
        rates.append(rate)
        latencies.append(waited + service + network_ms)
    return Series(label=label, x=tuple(rates), y=tuple(latencies), dashed=dashed)


def lan_curves() -> Figure:
    """Return the curves for nine replicas in a LAN, with both sets of constants."""
    series = []
    for costs, dashed in ((STUDY_FIGURES, False), (STUDY_CODE, True)):
        source = "t_in 0.0105 ms" if costs is STUDY_FIGURES else "t_in 0.025 ms"
        for label, result, epaxos in (
            ("Paxos", round_of("multipaxos", LAN_REPLICAS), False),
            ("FPaxos, q2 = 3", round_of("fpaxos", LAN_REPLICAS, q2=3), False),
            ("EPaxos, no conflict", round_of("epaxos", LAN_REPLICAS), True),
            ("WPaxos 3×3", round_of("wpaxos", LAN_REPLICAS), False),
        ):
            used = msgspec.structs.replace(costs, penalty=2.0, message_bytes=110) if epaxos else costs
            network = quorum_latency.STUDY_LAN_MEAN_MS + quorum_latency.lan_ms(LAN_REPLICAS, result.quorum)
            series.append(_curve(f"{label} ({source})", result, used, network, dashed=dashed))
    return Figure(
        name="lan",
        title="LAN, nine replicas: the study's model",
        x_label="throughput (operations/s)",
        y_label="mean latency (ms)",
        series=tuple(series),
    )


def wan_curves(topology: Topology | None = None) -> Figure:
    """Return the mean latency over five regions with one replica each (three for WPaxos)."""
    network = topology or load_topology("wan5")
    regions = len(network.regions.names)
    series = []
    variants: list[tuple[str, str, int, float | None, dict[str, Any]]] = [
        ("Paxos", "multipaxos", regions, None, {}),
        ("FPaxos, q2 = 2", "fpaxos", regions, None, {"q2": 2}),
        ("EPaxos, no conflict", "epaxos", regions, None, {}),
        ("EPaxos, 30 % conflicts", "epaxos", regions, None, {"conflict": 0.3}),
        ("WPaxos, f_z = 0, locality 0.7", "wpaxos", 3 * regions, 0.7, {}),
        ("WPaxos, f_z = 1, locality 0.7", "wpaxos", 3 * regions, 0.7, {"zone_failures": 1}),
    ]
    for label, protocol, replicas, locality, options in variants:
        times = network_latency.network_ms(protocol, network, replicas, locality=locality, **options)
        result = round_of(protocol, replicas, zones=regions, **options)
        costs = STUDY_FIGURES
        if result.penalty:
            costs = msgspec.structs.replace(costs, penalty=2.0, message_bytes=110)
        series.append(_curve(label, result, costs, sum(time.total_ms for time in times) / len(times)))
    return Figure(
        name="wan",
        title="WAN, five regions: the study's model",
        x_label="throughput (operations/s)",
        y_label="mean latency over the regions (ms)",
        series=tuple(series),
    )


def epaxos_conflict(replicas: int = 5) -> Figure:
    """Return EPaxos's capacity by conflict probability, and Paxos's (without transmission time, as in the paper)."""
    shares = tuple(step / 20 for step in range(21))
    paxos = round_capacity(round_of("multipaxos", replicas), STUDY_CODE, wire=False)
    doubled = msgspec.structs.replace(STUDY_CODE_EPAXOS, penalty=2.0)
    return Figure(
        name="epaxos-conflict",
        title=f"Capacity against conflicts, {replicas} replicas (t_in 0.025 ms, t_out 0.001 ms)",
        x_label="conflict probability c",
        y_label="capacity (operations/s)",
        series=(
            Series(
                label="EPaxos, no penalty",
                x=shares,
                y=tuple(epaxos_capacity(replicas, share, STUDY_CODE_EPAXOS) for share in shares),
            ),
            Series(
                label="EPaxos, processing doubled",
                x=shares,
                y=tuple(epaxos_capacity(replicas, share, doubled) for share in shares),
            ),
            Series(label="Paxos", x=shares, y=tuple(paxos for _ in shares), dashed=True),
        ),
    )


def distilled_table(conflicts: Sequence[float] = (0.0, 0.25, 0.5, 1.0)) -> list[dict[str, float | str]]:
    """Return load and capacity of the study's three strategies at N = 9. Only EPaxos has conflicts."""
    rows: list[dict[str, float | str]] = []
    for strategy in STUDY_TABLE:
        for conflict in conflicts if strategy.leaders == strategy.replicas else (0.0,):
            requested: Strategy = msgspec.structs.replace(strategy, conflict=conflict)
            rows.append(
                {
                    "strategy": strategy.name,
                    "N": strategy.replicas,
                    "Q": strategy.quorum,
                    "L": strategy.leaders,
                    "c": conflict,
                    "load": load(requested),
                    "capacity": capacity(requested),
                }
            )
    return rows


FIGURES: Final = {"lan": lan_curves, "wan": wan_curves, "epaxos-conflict": epaxos_conflict}
"""The figures by name. Their default arguments are those of the study."""


def draw(figure: Figure, path: Path) -> None:
    """Plot the figure to a file, in the format given by its suffix (.png, .svg, .pdf)."""
    import matplotlib as mpl  # slow to import

    mpl.use("Agg")
    from matplotlib import pyplot as plt

    fig, axes = plt.subplots(figsize=(9, 5.5), layout="constrained")
    colours: dict[str, Any] = {}
    for series in figure.series:
        family = series.label.split(" (t_in")[0]
        line = axes.plot(
            series.x,
            series.y,
            linestyle="--" if series.dashed else "-",
            color=colours.get(family),
            label=series.label,
        )[0]
        colours[family] = line.get_color()
    axes.set_title(figure.title)
    axes.set_xlabel(figure.x_label)
    axes.set_ylabel(figure.y_label)
    axes.set_ylim(bottom=0)
    axes.set_xlim(left=0)
    axes.grid(visible=True, alpha=0.3)
    fig.legend(loc="outside lower center", ncols=2, fontsize="small", frameon=False)
    path.parent.mkdir(parents=True, exist_ok=True)
    fig.savefig(path, dpi=130)
    plt.close(fig)
