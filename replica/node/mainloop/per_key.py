"""The loop for protocols that order by object, and for registers.

What the protocol asks to be installed goes before what is delivered, and everything is applied before the protocol
takes its next step: it may look at the state (`replica.consensus.interface.Objects`). How clients are served there
stands in `replica.node.clients.per_key`.
"""

from __future__ import annotations

from operator import attrgetter

from replica.consensus.interface import Answer, Deliver, Event, Footprint, Frontier, Install, ReadRequested
from replica.kv import batches
from replica.kv.objects import ObjectMachine
from replica.kv.operations import AnyResult
from replica.kv.outcomes import Outcome
from replica.node.clients.per_key import PerKeyWrites
from replica.node.clients.rejections import error_code
from replica.node.state import Machine

from .applier import Applier
from .loop import MainLoop
from .read_grants import ReadGrants

__all__ = ["PerKeyLoop"]

_count = attrgetter("count")


class PerKeyLoop(MainLoop):
    """Drives a protocol that orders by object, or one of registers."""

    def _make_parts(self, machine: Machine, detached_base: int) -> tuple[ReadGrants, Applier]:
        grants = PerKeyReadGrants(self.sessions.reads)
        return grants, PerKeyApplier(
            machine=machine,
            sessions=self.sessions,
            grants=grants,
            stages=self._stages,
            lag=self._lag,
            detached_base=detached_base,
        )

    def _turn(self) -> None:
        if self.outcomes.waiting:
            self._outcome()
        super()._turn()

    def _durable(self, group: int) -> None:
        if not self._coordinator.protocol.patient:
            # It takes a step now. Its votes need not wait for that, nor for what was decided earlier.
            if sends := self._coordinator.release(group):
                self._network.send(sends)
            if self.outcomes.waiting:
                self._outcome()
        super()._durable(group)


class PerKeyReadGrants(ReadGrants):
    """Reads are granted for the keys that they read."""

    def ask(self, events: list[Event]) -> int:
        """Have the reads that have arrived granted, each by a token of its own."""
        reads, self.asked = self.asked, []
        for read in reads:
            try:
                touched = batches.footprint(batches.validate_reads(read.operations, read.count))
            except batches.MalformedOperation as error:
                self.reads.refuse_pending(read, error_code(error), str(error))
                continue
            events.append(ReadRequested(self._token_for([read]), Footprint(*touched)))
        return 0

    def _reached(self, frontier: Frontier, machine: Machine) -> bool:
        if not isinstance(machine, ObjectMachine) or not isinstance(frontier, dict):
            return super()._reached(frontier, machine)
        return machine.covers(frontier)


class PerKeyApplier(Applier):
    """Positions are counted by object; and a protocol of registers answers by itself."""

    def _install(self, installs: list[Install]) -> None:
        machine = self.machine
        assert isinstance(machine, ObjectMachine), "only orders by object install objects"
        for install in installs:
            machine.install(install.object, install.position, install.image)

    def _apply(self, deliveries: list[Deliver]) -> int:
        machine = self.machine
        assert isinstance(machine, ObjectMachine), "only orders of commands deliver"
        commands = machine.admit(deliveries)
        self._tell(machine.execute(commands, self._sessions.by_session))
        return sum(map(_count, commands))

    def _tell(self, outcomes: list[Outcome]) -> None:
        """Tell whoever waits here."""
        by_session, stages = self._sessions.by_session, self._stages
        if attached := [outcome for outcome in outcomes if outcome.session in by_session]:
            assert isinstance(self._writes, PerKeyWrites)
            self._writes.answer_all(attached)
        if stages.sequence >= 0:
            sequence, session = stages.sequence, stages.session
            self._followed |= any(each.session == session for each in outcomes if each.sequence == sequence)
        if self.detached:
            for outcome in outcomes:
                if not outcome.session and (done := self.detached.pop(outcome.sequence, None)) is not None:
                    done(outcome.encoded())

    def _hand_out(self, answers: list[Answer]) -> int:
        outcomes = []
        encoded = b""
        results: list[AnyResult] = []
        for answer in answers:
            command = answer.command
            if answer.results != encoded or command.count != len(results):  # those of plain puts are all alike
                encoded, results = answer.results, batches.decode_results(answer.results, command.count)
            outcomes.append(
                Outcome(session=command.session, sequence=command.sequence, count=command.count, answers=results)
            )
        self._tell(outcomes)
        return sum(map(_count, outcomes))
