"""The terms in which tasks are declared."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

from bench.micro.everyday.site import Facts, Given, Site

Step: TypeAlias = Callable[[Site, Facts], Any]


class Task(NamedTuple):
    """One everyday use of a feature, through one interface."""

    name: str
    title: str
    """``{}`` stands for the size."""
    size: int
    """The large size; 0 if the task has none."""
    given: Given
    """Stores the inputs, once for each site and size, and returns facts for the steps. It is not measured."""
    run: Step
    peer: Step | None = None
    """The same work on the peer, if that has it."""
    read: Step | None = None
    """Fetches the result afterwards, unmeasured, with the step's output as the fact ``output``. By default the result
    is that output."""
    expected: str | bool = "size"
    """The name of the fact that the result must equal, or True."""
    is_offline: bool = False
    """True if no server takes part."""

    @property
    def interface(self) -> str:
        """The first word of the name."""
        return self.name.partition("-")[0]


class Group(NamedTuple):
    """Tasks that share their servers, and run in this order."""

    peer: str
    start_synod: Callable[[Site], object]
    start_peer: Callable[[Site], object]
    tasks: Sequence[Task]
    repetitions: int = 1
    """How often all of it runs, each time on new servers. A row then has the median."""


@dataclass(frozen=True)
class Command:
    """A step that runs a command line, whose ``{fields}`` are facts, and parses what it prints."""

    line: str
    parse: Callable[[str], Any] = str.strip

    def __call__(self, site: Site, facts: Facts) -> Any:
        return self.parse(site.run(*(word.format_map(facts) for word in shlex.split(self.line))))


@dataclass(frozen=True)
class Call:
    """A step that calls a function of `programs` in a client process. The function's parameters name facts."""

    function: Callable[..., Any]

    def __call__(self, site: Site, facts: Facts) -> Any:
        return site.call(self.function, facts)


def on_both(step: Step) -> dict[str, Any]:
    """Return the fields of a task whose client is the same for Synod and its peer."""
    return {"run": step, "peer": step}


def nothing(_site: Site, _size: int = 0) -> Facts:
    """Start no server, and store no input."""
    return {}
