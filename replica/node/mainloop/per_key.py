"""The applier for protocols without one order of all commands. `replica.node.clients.per_key` faces the clients.

Such a protocol gives the node one of three things. Suppose that clients put the keys ``a`` and ``b``:

- A protocol that orders each object, such as WPaxos, delivers position 7 of ``a`` and position 2 of ``b``. The node
  applies them in any order, and answers from its own state (`apply_objects`).
- If this replica has missed positions of ``a``, a peer's image of ``a`` replaces them (`install`).
- A register protocol, such as ABD, keeps the values itself. It hands over finished results (`deliver_answers`).
"""

from __future__ import annotations

from operator import attrgetter
from typing import cast

from replica.consensus.interface import Answer, Deliver, Footprint, Install
from replica.driver.read_grants import ReadGrants
from replica.kv import batches
from replica.kv.objects import ObjectMachine
from replica.kv.operations import AnyResult
from replica.kv.outcomes import Outcome
from replica.node.clients.per_key import PerKeyWrites
from replica.node.clients.rejections import refusal_of
from replica.node.clients.sessions import Sessions
from replica.node.clients.stream import PendingRead

from .applier import Applier

_count = attrgetter("count")


class PerKeyApplier(Applier):
    """Applies positions that are counted per object, and delivers a register protocol's own results."""

    def _make_grants(self, sessions: Sessions) -> ReadGrants[PendingRead]:
        return ReadGrants(sessions.reads, self._is_applied, self._footprint_of)

    def _footprint_of(self, read: PendingRead) -> Footprint | None:
        try:
            return Footprint(*batches.footprint(batches.validate_reads(read.operations, read.count)))
        except batches.MalformedOperation as error:
            self._sessions.reads.refuse_pending(read, *refusal_of(error))
            return None

    @property
    def _objects(self) -> ObjectMachine:
        """The state of a protocol that orders each object. A register protocol neither installs nor delivers."""
        return cast("ObjectMachine", self.state.machine)

    def install(self, installs: list[Install]) -> None:
        """Replace objects with the images that peers have exported."""
        for install in installs:
            self._objects.install(install.object, install.position, install.image)
        self._applied += len(installs)

    def apply_objects(self, deliveries: list[Deliver]) -> None:
        """Apply one step's positions, and answer their clients."""
        machine = self._objects
        commands = machine.admit(deliveries)
        self._route_outcomes(machine.execute(commands, self._sessions.by_session))
        self._applied += sum(map(_count, commands))

    def deliver_answers(self, answers: list[Answer]) -> None:
        """Answer clients with the results that a register protocol has computed."""
        outcomes = []
        # Plain puts all have the same result, so a run of equal bytes is decoded once.
        last_encoded = b""
        results: list[AnyResult] = []
        for answer in answers:
            command = answer.command
            if answer.results != last_encoded or command.count != len(results):
                last_encoded, results = answer.results, batches.decode_results(answer.results, command.count)
            outcomes.append(
                Outcome(session=command.session, sequence=command.sequence, count=command.count, answers=results)
            )
        self._route_outcomes(outcomes)
        self._applied += sum(map(_count, outcomes))

    def _route_outcomes(self, outcomes: list[Outcome]) -> None:
        """Give each outcome to the local client or callback that waits for it. Other replicas answer the rest."""
        local_sessions, stages = self._sessions.by_session, self._stages
        of_local_clients = [outcome for outcome in outcomes if outcome.session in local_sessions]
        if of_local_clients:
            assert isinstance(self._writes, PerKeyWrites)
            self._writes.answer_all(of_local_clients)
        if stages.sequence >= 0:  # the stages of one command are being timed
            sequence, session = stages.sequence, stages.session
            self._traced |= any(each.sequence == sequence and each.session == session for each in outcomes)
        for outcome in outcomes if self.detached else ():
            if not outcome.session and outcome.sequence in self.detached:  # this replica proposed it for itself
                self.detached.pop(outcome.sequence)(outcome.encoded())
