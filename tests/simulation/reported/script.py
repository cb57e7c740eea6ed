"""Steps from which the schedules are written, on top of a `Story`."""

from replica.consensus.interface import Message, ReadRequested
from replica.simulation.story import Story

Wire = tuple[int, int, int, bytes]
Kinds = tuple[type[Message], ...]

STEP_S = 0.05
ELECTION_STEPS_MAX = 50


class Script:
    """A story in which a message that a step does not deliver is delayed until the schedule releases it, if ever.

    No step fails if a replica refuses to go along, so one schedule runs both with and without its bug. The clock of a
    replica that takes no part in a step stands still, unless leases are on: then all clocks advance together.
    """

    def __init__(self, story: Story) -> None:
        self.story = story
        self._delayed: list[Wire] = []
        self._reads: list[tuple[int, int]] = []
        """For each read, its replica and the position of the last write that was acknowledged before it."""

    # Messages.

    def exchange(self, *group: int, without: Kinds = (), candidate: int | None = None) -> None:
        """Deliver messages within the group, except those of some kinds and the PreVotes of a candidate's rivals."""
        story = self.story
        while story.wires:
            sender, to, _, data = story.wires[0]
            message = story.codec.decode_message(data)
            is_rival = candidate not in {None, sender} and type(message).__name__ == "PreVote"
            if sender in group and to in group and not isinstance(message, without) and not is_rival:
                story.deliver(0)
            else:
                self._delayed.append(story.wires.pop(0))

    def find(self, sender: int, to: int, kind: type[Message]) -> Wire | None:
        """Delay all that is in flight, and return the latest delayed message of this kind on this link."""
        self.exchange()
        decode = self.story.codec.decode_message
        matches = (wire for wire in reversed(self._delayed) if wire[:2] == (sender, to))
        return next((wire for wire in matches if isinstance(decode(wire[3]), kind)), None)

    def deliver(self, wire: Wire | None) -> None:
        """Deliver a delayed message, if there is one."""
        if wire is not None:
            self.story.wires.insert(0, wire)
            self.story.deliver(0)

    def release(self, sender: int, to: int, kind: type[Message]) -> None:
        """Deliver the latest delayed message of this kind on this link."""
        self.deliver(self.find(sender, to, kind))

    # Time and elections.

    def _tick(self, replica: int, *others: int) -> None:
        story = self.story
        for each in story.replicas if story.configuration.options.get("lease_s") else (replica, *others):
            story[each].clock += STEP_S
        story[replica].step()

    def run(self, replica: int, *peers: int, seconds: float = 2 * STEP_S, without: Kinds = ()) -> None:
        """Fire the replica's timers for a while, in contact with these peers. A leader sends heartbeats."""
        for _ in range(round(seconds / STEP_S)):
            self._tick(replica)
            self.exchange(replica, *peers, without=without)

    def campaign(self, replica: int, *voters: int, request: type[Message]) -> None:
        """Let the replica pass a PreVote and take a new ballot. Its messages of the kind `request` are delayed."""
        driver = self.story[replica].driver
        ballot = driver.status().ballot
        for _ in range(ELECTION_STEPS_MAX):
            self._tick(replica, *voters)
            self.exchange(replica, *voters, without=(request,), candidate=replica)
            if driver.status().ballot != ballot:
                return

    def elect(self, replica: int, *voters: int) -> None:
        """Let the replica campaign among these voters, until it leads or it is clear that they refuse."""
        for _ in range(ELECTION_STEPS_MAX):
            self._tick(replica, *voters)
            self.exchange(replica, *voters, candidate=replica)
            if self.story[replica].leads():
                return

    def restart(self, replica: int) -> None:
        """Crash the replica's process and start it again."""
        self.story[replica].crash()
        self.story[replica].start()

    # Clients.

    def write(self, leader: int, payload: bytes, *followers: int) -> None:
        """Propose a command that reaches only these followers."""
        self.story[leader].propose(payload)
        self.exchange(leader, *followers)

    def read(self, replica: int, *, by_lease: bool = False) -> None:
        """Request a linearizable read, which `check_reads` verifies."""
        written = max((position for position, commands in self.story.decided.items() if commands), default=0)
        self._reads.append((replica, written))
        self.story[replica].step(ReadRequested(len(self._reads), by_lease=by_lease))

    def check_reads(self) -> None:
        """Assert that no read was granted on a state that lacks a write acknowledged before it."""
        for token, (replica, written) in enumerate(self._reads, 1):
            if token in self.story[replica].granted:
                seen = max(self.story[replica].granted[token], self.story[replica].applied)
                assert seen >= written, f"stale read: replica {replica} reads at {seen}, after a write at {written}"
