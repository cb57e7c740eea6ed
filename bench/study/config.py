"""What the study consists of, and what was published: `figures.toml` and `published.toml`, read and checked."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import Any, Final, Literal

import msgspec

from bench.results import Scalar
from bench.suites.config import SuiteError
from replica.textfiles import parse_toml

__all__ = ["BASE", "Published", "Series", "Setting", "Source", "StudyFigure", "select_figures", "figures", "published"]


BASE: Final = ""
"""The name of the setting that changes nothing."""


class Series(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A protocol with its options, under the name that the study gave it."""

    name: str
    protocol: str
    options: dict[str, Scalar] = {}
    published: str = ""
    """The published series that it is held against; empty: the one of its name."""

    @property
    def label(self) -> str:
        """Its name in tables and legends."""
        return self.name if self.name.lower() == self.protocol else f"{self.name} ({self.protocol})"


class Setting(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The experiment again, with something changed."""

    name: str
    description: str
    series: list[str] = []
    """Only these; empty: all."""
    cluster: dict[str, Any] = {}
    replicas: dict[str, int] = {}
    """By series, where it has another number of them than the rest."""
    load: dict[str, Any] = {}
    changes: dict[str, Any] = {}
    """Of the workload."""
    values: list[Scalar] = []
    """Of the axis; empty: all."""
    answered: Literal["executed", "committed"] = "executed"
    """When an operation of EPaxos counts as answered."""
    framework: bool = False
    """A message costs what the study's model needs for its own figures, and nothing else costs anything."""
    request_messages: float = 0.0
    """With ``framework``: taking in a client's request costs as much as so many messages, besides."""
    cost_factors: dict[str, float] = {}
    """With ``framework``: by series, how many times as much its messages cost."""


class StudyFigure(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A figure; see the head of `figures.toml`."""

    name: str
    title: str
    question: str
    description: str = "as Synod is"
    """How it is run where no setting changes anything."""
    shows: Literal["curve", "regions", "along"]
    experiment: dict[str, Any]
    series: list[Series]
    settings: list[Setting] = []
    model: str = ""
    """The model's figure that stands beside it (`bench.model.figures`)."""
    unit: str = ""
    """Of the values of the axis."""
    network: bool = False
    """Where nothing was published: hold it against what the study's model says of the network."""
    scales: Literal["seconds", "load"] = "seconds"
    relative: str = ""
    drawn: tuple[str, ...] = (BASE,)
    """The settings that are drawn, a panel each."""
    cores: bool = False
    """Say what one machine with so many cores would carry."""
    busy: bool = False

    def setting(self, name: str) -> Setting:
        """One of its settings, or the one that changes nothing."""
        return next(
            (each for each in self.settings if each.name == name), Setting(name=BASE, description=self.description)
        )


class Source(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Whom published values are owed to."""

    authors: str
    title: str
    where: str
    accuracy: str


class Published(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A published series: at each value of the axis, or once where there is none."""

    figure: str
    series: str
    source: str = "study"
    at: list[float] = []
    rate: list[float] = []
    """Operations a second."""
    ms: list[float] = []
    """Mean latency of an idle system."""
    regions: dict[str, list[float]] = {}
    """Mean latency of each region's clients, in ms."""


class _Figures(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    figures: list[StudyFigure]


class _Values(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    sources: dict[str, Source]
    values: list[Published]


@cache
def figures() -> tuple[StudyFigure, ...]:
    """All figures, in their order."""
    return tuple(msgspec.convert(_read("figures.toml"), _Figures).figures)


@cache
def published() -> tuple[dict[str, Source], tuple[Published, ...]]:
    """Whom the values are owed to, and the values."""
    result = msgspec.convert(_read("published.toml"), _Values)
    return result.sources, tuple(result.values)


def _read(name: str) -> dict[str, Any]:
    result: dict[str, Any] = parse_toml((files("bench.study") / name).read_text(encoding="utf-8"), name)
    return result


def select_figures(names: Sequence[str]) -> tuple[StudyFigure, ...]:
    """The figures of these names or numbers, in the order of the page; all if none is named. Raises `SuiteError`."""
    every = figures()
    if not names:
        return every
    wanted = []
    for name in names:
        result = next((each for number, each in enumerate(every, 1) if name in {str(number), each.name}), None)
        if result is None:
            known = ", ".join(f"{number} {each.name}" for number, each in enumerate(every, 1))
            raise SuiteError(f"--figure: there is no {name!r} (there are: {known}; the numbers are those of the page)")
        wanted.append(result)
    return tuple(each for each in every if each in wanted)
