"""The description of one reported bug."""

from collections.abc import Callable
from typing import Any

import msgspec

from replica.consensus.interface import Context, Protocol, ProtocolSpec
from replica.consensus.planting import plant, with_bugs
from replica.simulation.story import Story
from tests.simulation.reported.script import Script


class ReportedBug(msgspec.Struct, frozen=True, kw_only=True):
    """A safety bug of another implementation, translated to a built-in protocol, with a schedule that shows it."""

    bug: str
    """The name under which the module `planted`, beside the schedule's, has the overrides."""
    source: str
    """The address of the public report."""
    mistake: str
    needs: str
    """What the schedule uses beyond three replicas with default options, delays, losses and elections."""
    sound: ProtocolSpec
    protocol: Callable[..., Protocol]
    schedule: Callable[[Script], None]
    replicas: int = 3
    options: dict[str, int | float | str | bool] = {}
    cluster: type[Story] = Story

    @property
    def name(self) -> str:
        """The protocol's name and the bug's."""
        return f"{self.sound.name}: {self.bug}"

    @property
    def spec(self) -> ProtocolSpec:
        """The protocol with the bug. As with any planted bug, some of the protocol's own safety checks are off."""
        package = self.schedule.__module__.rpartition(".")[0]

        def create(context: Context, options: Any, *, bugs: frozenset[str]) -> Protocol:
            protocol = self.protocol(context, options, bugs=bugs)
            plant(protocol, bugs, package)
            return protocol

        return with_bugs(self.sound, create, [self.bug], [self.bug])

    def play(self, spec: ProtocolSpec) -> None:
        """Run the schedule. Raises `AssertionError` if replicas disagree or a read is stale."""
        script = Script(self.cluster(self.replicas, spec=spec, options=self.options))
        self.schedule(script)
        script.check_reads()
