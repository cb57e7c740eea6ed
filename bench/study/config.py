"""Schema and loading of the study's figure definitions (`figures.toml`) and published values (`published.toml`)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from bench.results import Scalar
from bench.simulated.simulation import THROTTLE
from bench.suites.config import SuiteError
from replica.files.textfiles import parse_toml

BASE: Final = ""
"""The name of the default setting."""

STUDY: Final = "study"
"""The name of the setting that resembles the study's framework."""

CONFIGURATIONS: Final = {BASE: "Synod's defaults", STUDY: "the study's configuration"}
"""The two settings that are compared with the published values."""


class Series(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A protocol with its options, under the name that the study gave it."""

    name: str
    protocol: str
    options: dict[str, Scalar] = {}
    published: str = ""
    """The published series to compare with; empty for the one of the same name."""

    @property
    def label(self) -> str:
        """Its name in tables and legends."""
        return self.name if self.name.lower() == self.protocol else f"{self.name} ({self.protocol})"


class Setting(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A figure's experiment with some parameters changed."""

    name: str
    description: str
    series: list[str] = []
    """The series to run; empty for all."""
    cluster: dict[str, Any] = {}
    replicas: dict[str, int] = {}
    """Overrides of the cluster size, by series."""
    load: dict[str, Any] = {}
    changes: dict[str, Any] = {}
    """Workload overrides."""
    values: list[Scalar] = []
    """The axis values to run; empty for all."""
    answered: Literal["executed", "committed"] = "executed"
    """When an EPaxos operation counts as complete."""
    framework: bool = False
    """Turn batching off, and use the per-message cost of the study's model and no other costs."""
    request_messages: float = 0.0
    """With ``framework``: the extra cost of a client request, in messages."""
    cost_factors: dict[str, float] = {}
    """With ``framework``: factors on the message cost, by series."""


class StudyLoad(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a figure adds to the study's configuration. It holds for all series alike."""

    load: dict[str, Any] = {}
    changes: dict[str, Any] = {}
    values: list[Scalar] = []
    options: dict[str, Scalar] = {}
    """Protocol options, for the series that have them."""
    throttle: float = 0.0
    """The most operations per second of a caller; 0 for the shared limit."""


class StudyFigure(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One figure of the study. The header of `figures.toml` describes the fields."""

    name: str
    title: str
    question: str
    description: str = CONFIGURATIONS[BASE]
    """Describes the default setting."""
    shows: Literal["curve", "regions", "along"]
    experiment: dict[str, Any]
    series: list[Series]
    settings: list[Setting] = []
    study: StudyLoad | None = None
    """None if the figure does not run in the study's configuration."""
    model: str = ""
    """The accompanying figure of `bench.model.figures`."""
    unit: str = ""
    """The unit of the axis values."""
    network: bool = False
    """Compare with the network latency of the study's model, since nothing was published."""
    scales: Literal["seconds", "load"] = "seconds"
    relative: str = ""
    drawn: tuple[str, ...] = (BASE, STUDY)
    """The settings to plot, one panel each."""
    cores: bool = False
    """Also estimate single-machine throughput by core count."""
    busy: bool = False

    def setting(self, name: str) -> Setting:
        """Return the named setting, or the default one."""
        return next(
            (each for each in self.settings if each.name == name), Setting(name=BASE, description=self.description)
        )


class Source(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The citation for published values."""

    authors: str
    title: str
    where: str
    accuracy: str


class Published(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A published series, with one value per axis value, or a single value without an axis."""

    figure: str
    series: str
    source: str = "study"
    at: list[float] = []
    rate: list[float] = []
    """Operations per second."""
    ms: list[float] = []
    """Mean latency of an idle system."""
    regions: dict[str, list[float]] = {}
    """Mean latency of each region's clients, in ms."""
    at_least: bool = False
    """``rate`` is a lower bound."""


class _Figures(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    study: Setting
    figures: list[StudyFigure]


class _Values(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    sources: dict[str, Source]
    values: list[Published]


@cache
def figures() -> tuple[StudyFigure, ...]:
    """Return all figures, in order."""
    file = msgspec.convert(_read("figures.toml"), _Figures)
    return tuple(_with_study_setting(figure, file.study) for figure in file.figures)


def _with_study_setting(figure: StudyFigure, shared: Setting) -> StudyFigure:
    own = figure.study
    if own is None:
        return figure
    cluster = {**shared.cluster, "options": own.options}
    if own.throttle:
        cluster["simulated"] = {**cluster["simulated"], THROTTLE: own.throttle}
    setting = replace(shared, cluster=cluster, load=shared.load | own.load, changes=own.changes, values=own.values)
    return replace(figure, settings=[setting, *figure.settings])


@cache
def published() -> tuple[dict[str, Source], tuple[Published, ...]]:
    """Return the citations by name, and the published values."""
    result = msgspec.convert(_read("published.toml"), _Values)
    return result.sources, tuple(result.values)


def _read(name: str) -> dict[str, Any]:
    result: dict[str, Any] = parse_toml((files("bench.study") / name).read_text(encoding="utf-8"), name)
    return result


def select_figures(names: Sequence[str]) -> tuple[StudyFigure, ...]:
    """Return the figures with these names or numbers in page order; all if none is given. Raises `SuiteError`."""
    every = figures()
    if not names:
        return every
    wanted = []
    for name in names:
        result = next((each for number, each in enumerate(every, 1) if name in {str(number), each.name}), None)
        if result is None:
            known = ", ".join(f"{number} {each.name}" for number, each in enumerate(every, 1))
            raise SuiteError(f"--figure: there is no {name!r} (available: {known}; numbered as on the page)")
        wanted.append(result)
    return tuple(each for each in every if each in wanted)
