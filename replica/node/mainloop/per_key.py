"""Variants of the main loop, read grants and applier for per-key and register protocols.

Copied key states (`Install`) are applied before decided commands, and both before the protocol's next step, which may
read the state (`replica.consensus.interface.Objects`). `replica.node.clients.per_key` is the client-facing part.
"""

from __future__ import annotations

from operator import attrgetter

from replica.consensus.interface import Answer, Deliver, Event, Footprint, Install, ReadRequested
from replica.kv import batches
from replica.kv.objects import ObjectMachine
from replica.kv.operations import AnyResult
from replica.kv.outcomes import Outcome
from replica.node.clients.per_key import PerKeyWrites
from replica.node.clients.rejections import error_code

from .applier import Applier
from .loop import MainLoop
from .read_grants import ReadGrants

__all__ = ["PerKeyLoop"]

_count = attrgetter("count")


class PerKeyReadGrants(ReadGrants):
    """Requests a grant for the keys of each read."""

    def request(self, events: list[Event]) -> int:
        """Append one read request per incoming read to ``events``."""
        reads, self.incoming = self.incoming, []
        for read in reads:
            try:
                touched = batches.footprint(batches.validate_reads(read.operations, read.count))
            except batches.MalformedOperation as error:
                self.reads.refuse_pending(read, error_code(error), str(error))
                continue
            events.append(ReadRequested(self._token_for([read]), Footprint(*touched)))
        return 0


class PerKeyApplier(Applier):
    """Applies positions that are counted per object, and delivers a register protocol's own results."""

    def _install(self, installs: list[Install]) -> None:
        machine: ObjectMachine = self.state.machine  # type: ignore[assignment]  # registers install nothing
        for install in installs:
            machine.install(install.object, install.position, install.image)

    def _apply(self, deliveries: list[Deliver]) -> int:
        machine: ObjectMachine = self.state.machine  # type: ignore[assignment]  # registers deliver nothing
        commands = machine.admit(deliveries)
        self._deliver(machine.execute(commands, self._sessions.by_session))
        return sum(map(_count, commands))

    def _deliver(self, outcomes: list[Outcome]) -> None:
        """Deliver outcomes to local clients."""
        by_session, stages = self._sessions.by_session, self._stages
        if attached := [outcome for outcome in outcomes if outcome.session in by_session]:
            assert isinstance(self._writes, PerKeyWrites)
            self._writes.answer_all(attached)
        if stages.sequence >= 0:
            sequence, session = stages.sequence, stages.session
            self._traced |= any(each.session == session for each in outcomes if each.sequence == sequence)
        if self.detached:
            for outcome in outcomes:
                if not outcome.session and (done := self.detached.pop(outcome.sequence, None)) is not None:
                    done(outcome.encoded())

    def _deliver_answers(self, answers: list[Answer]) -> int:
        outcomes = []
        encoded = b""
        results: list[AnyResult] = []
        for answer in answers:
            command = answer.command
            if answer.results != encoded or command.count != len(results):  # plain puts all have the same result
                encoded, results = answer.results, batches.decode_results(answer.results, command.count)
            outcomes.append(
                Outcome(session=command.session, sequence=command.sequence, count=command.count, answers=results)
            )
        self._deliver(outcomes)
        return sum(map(_count, outcomes))


class PerKeyLoop(MainLoop):
    """A main loop that applies all decisions before each protocol step."""

    grants_type = PerKeyReadGrants
    applier_type = PerKeyApplier

    def _iterate(self) -> None:
        if self.applier.waiting:
            self._apply()
        super()._iterate()

    def _durable(self, group: int) -> None:
        if not self._driver.protocol.patient:
            # The protocol is about to step. Its votes need not wait for that, or for earlier decisions to be applied.
            if sends := self._driver.release(group):
                self._network.send(sends)
            if self.applier.waiting:
                self._apply()
        super()._durable(group)
