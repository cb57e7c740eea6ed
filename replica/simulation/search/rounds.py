"""The rounds of a schedule. In each, a bare majority elects a leader or recovers, and serves a few requests.

Consecutive majorities overlap as little as possible, so that safety rests on what one replica remembers.
"""

from __future__ import annotations

from replica.consensus.interface import ReplicaId
from replica.simulation.search.conductor import Conductor
from replica.simulation.search.feedback import Feedback
from replica.simulation.search.interventions import RECENT_STEPS, Interventions
from replica.simulation.search.requests import operation_names
from replica.simulation.search.schedule import Action


class Rounds:
    """Plays the rounds of one schedule."""

    def __init__(self, conductor: Conductor, feedback: Feedback, interventions: Interventions) -> None:
        self._conductor = conductor
        self._feedback = feedback
        self._interventions = interventions
        self._draw = draw = conductor.draw
        # Swarm testing: each schedule leaves some features out, because they would hide the effects of others.
        self._read_share = draw.choice((0.0, 0.15, 0.7)) if conductor.has_reads else 0.0
        if conductor.execution.has_leases:
            self._read_share = max(self._read_share, 0.3)
        self._snapshot_share = draw.choice((0.0, 0.15, 0.8))
        self._restart_share = draw.choice((0.0, 0.1, 0.3))
        self._unfinished_share = draw.choice((0.2, 0.6))
        self._stall_share = draw.choice((0.0, 0.0, 0.4))
        self._rival_share = draw.choice((0.0, 0.1, 0.5))
        self._late_share = draw.choice((0.05, 0.4))
        self._timeout_units = draw.choice((1.0, 3.0, 3.0, 15.0))
        self._seal_share = draw.choice((0.0, 0.0, 0.0, 0.4)) if conductor.seals else 0.0
        self._transfer_share = draw.choice((0.0, 0.0, 0.4)) if conductor.transfers else 0.0
        self._backlog_max = draw.choice((1, 1, 4))
        conductor.slow_snapshots = draw.random() < 0.4 * bool(self._snapshot_share)
        conductor.depth_first = draw.random() < 0.5
        conductor.batches = draw.random() < 0.25
        names = operation_names(conductor.execution.capabilities)
        conductor.operations += draw.choices(names, k=draw.choice((0, 2, 5)))
        self._left_at: dict[ReplicaId, int] = {}
        """The index of the last step of each replica's last round."""
        self._gentle = feedback.is_starved
        if not self._gentle:
            self._draw_losses()

    def _draw_losses(self) -> None:
        conductor, draw, feedback = self._conductor, self._draw, self._feedback
        conductor.burst_max = draw.choice((3, 5, 8)) * (conductor.majority - 1)
        if not conductor.has_leader:
            conductor.loss = draw.choice((0.0, 0.1, 0.25))
        # A replica that is not told of a decision must reach it again by itself.
        if feedback.announcements and draw.random() < (0.15 if conductor.has_leader else 0.7):
            conductor.muted_type = feedback.announcements.most_common(1)[0][0]

    def play(self, isolated: ReplicaId) -> None:
        """Play a round, without ``isolated`` unless that is 0. An intervention may raise `RoundInterrupted`."""
        conductor, draw = self._conductor, self._draw
        self._partition(isolated)
        proposer = self._play_with_leader() if conductor.has_leader else self._play_without_leader()
        while draw.random() < self._read_share:
            self._read()
        for replica in conductor.group:
            if conductor.slow_snapshots and draw.random() < 0.3:
                conductor.install(replica)
            if draw.random() < self._snapshot_share * (0.6 if conductor.slow_snapshots else 1):
                conductor.execute(Action("snapshot", replica))
        if draw.random() < self._seal_share:
            self._interventions.seal_at(proposer)
        if draw.random() < self._transfer_share:
            self._interventions.transfer_from(proposer)
        if conductor.has_leader and draw.random() < self._unfinished_share:
            self._leave_unfinished(proposer)

    def heal(self) -> None:
        """Connect all replicas, so that those that disagree get to deliver."""
        conductor = self._conductor
        conductor.connect(conductor.nodes)
        conductor.stalled.clear()
        conductor.slow_snapshots = False
        muted, conductor.muted_type, conductor.loss = conductor.muted_type, "", 0.0
        held = conductor.held(len(conductor.execution.steps))
        conductor.in_flight.extend(packet for packet in held if packet.delivery.detail == muted)
        self._draw.shuffle(conductor.in_flight)
        if not conductor.in_flight or conductor.has_leader:
            for replica in conductor.nodes:
                conductor.tick(replica, 0.1)
        conductor.drain()

    def _partition(self, isolated: ReplicaId) -> None:
        """Choose the replicas of the round, and what they find of the previous ones."""
        conductor, draw = self._conductor, self._draw
        self._left_at |= dict.fromkeys(conductor.group, len(conductor.execution.steps) - 1)
        replicas = draw.sample(list(conductor.nodes), len(conductor.nodes))
        if not isolated and draw.random() < (0.6 if conductor.has_leader else 0.85):
            isolated = draw.choice([each for each in conductor.group if conductor.leads(each)] or conductor.group[:1])
        replicas.sort(key=lambda replica: replica == isolated)
        conductor.connect(replicas[: conductor.majority] if isolated or draw.random() < 0.6 else replicas)
        if draw.random() < self._late_share:
            conductor.in_flight.extend(packet for packet in conductor.held(RECENT_STEPS) if draw.random() < 0.5)
        for replica in conductor.group:
            if draw.random() < (0.5 if replica in conductor.stalled else self._restart_share):
                conductor.restart(replica)
            conductor.stalled.discard(replica)
            conductor.sync(replica)

    def _read(self) -> None:
        """Read anywhere, also outside the group, whose writes a replica there has missed."""
        conductor, draw = self._conductor, self._draw
        replica = draw.choice(list(conductor.nodes))
        step = conductor.read(replica)
        if draw.random() < 0.6:
            self._interventions.reply_with_old(replica, step.sent)
        elif step.sent and replica not in conductor.group:
            self._interventions.exchange(draw.choice(step.sent))
        conductor.drain()

    def _propose(self, proposer: ReplicaId) -> None:
        """Propose a command, which may reach the peers but not the proposer's own disk."""
        if self._draw.random() < self._stall_share:
            self._conductor.stalled.add(proposer)
        self._conductor.propose(proposer)

    def _leave_unfinished(self, proposer: ReplicaId) -> None:
        """Propose commands whose replies, or even whose first messages, are held back."""
        conductor, draw = self._conductor, self._draw
        for _ in range(draw.randint(1, self._backlog_max)):
            self._propose(proposer)
        if draw.random() < self._read_share:
            conductor.tick(proposer, 0.1)
        if draw.random() < 0.5:
            if draw.random() < 0.5:
                conductor.propose(proposer)
            reached = draw.sample(conductor.group, draw.choice((conductor.majority - 1, len(conductor.group))))
            for packet in list(conductor.in_flight):
                if packet.delivery.replica in reached and draw.random() < 0.9:
                    conductor.execute(packet.delivery)

    # ------------------------------------------------------------------------------------------------- with a leader

    def _play_with_leader(self) -> ReplicaId:
        conductor, draw = self._conductor, self._draw
        leader = self._elect()
        for _ in range(draw.choice((0, 1, 1, 2, 3))):
            conductor.propose(
                draw.choice(conductor.group) if conductor.execution.capabilities.follower_writes else leader
            )
            if draw.random() < 0.5:
                conductor.drain()
        conductor.drain()
        if self._read_share:
            self._read_at_deposed(leader)
        if draw.random() < 0.4:
            conductor.tick(leader, draw.choice((0.1, 0.4)))
            conductor.drain()
        if conductor.execution.has_leases and conductor.leads(leader) and draw.random() < 0.4:
            self._idle(leader)
        return leader

    def _idle(self, leader: ReplicaId) -> None:
        """Let a bare majority renew a lease, while the timers of the others, whose logs are current, run out."""
        conductor = self._conductor
        majority = sorted(conductor.group, key=lambda replica: replica != leader)[: conductor.majority]
        for group in (conductor.nodes, majority, majority):
            conductor.connect(group)
            conductor.tick(leader, 0.5)
            conductor.drain()
        conductor.read(leader)

    def _read_at_deposed(self, leader: ReplicaId) -> None:
        """Read at the replicas that still take themselves for the leader, before more time passes for their leases."""
        conductor = self._conductor
        for replica in conductor.nodes:
            if replica != leader and conductor.leads(replica) and self._draw.random() < 0.5:
                latest = [sent[-1] for sent in conductor.execution.inboxes[replica].values()]
                for packet in latest:  # what was on its way when the replica was cut off
                    if not packet.delivered and 0 <= self._left_at.get(replica, 0) - packet.sent_in < RECENT_STEPS:
                        conductor.execute(packet.delivery)
                conductor.read(replica)

    def _elect(self) -> ReplicaId:
        conductor, draw = self._conductor, self._draw
        leaders = [replica for replica in conductor.group if conductor.leads(replica)]
        if draw.random() < self._rival_share:
            self._start_rival()
        favorites = []
        if leaders and draw.random() < 0.6:
            favorites = leaders
            conductor.tick(leaders[0], draw.choice((0.1, 0.4)))
        elif draw.random() < 0.6:  # a campaign that was cut off continues
            favorites = [replica for replica in conductor.group if conductor.nodes[replica].status.leader is None]
            held = conductor.held(2 * RECENT_STEPS)
            for replica in favorites:
                conductor.in_flight.extend([packet for packet in held if packet.delivery.peer == replica][-1:])
        if favorites:
            conductor.drain()
        others = [replica for replica in conductor.group if replica not in leaders]
        return conductor.elect(
            next(filter(conductor.leads, favorites), conductor.by_urgency(others or conductor.group)[0])
        )

    def _start_rival(self) -> None:
        """Let a replica outside the group begin a campaign too. Its requests are held back once it has a new ballot."""
        conductor = self._conductor
        group = conductor.group
        outsiders = [replica for replica in conductor.nodes if replica not in group]
        if not outsiders:
            return
        rival = conductor.nodes[self._draw.choice(outsiders)]
        with conductor.undisturbed():
            if conductor.leads(rival.replica):
                conductor.restart(rival.replica)
            ballot = rival.status.ballot
            conductor.connect([rival.replica, *group[1:]])
            conductor.time_out(rival.replica)
            conductor.drain(until=lambda: rival.status.ballot != ballot)
        conductor.connect(group)

    # ---------------------------------------------------------------------------------------------- without a leader

    def _play_without_leader(self) -> ReplicaId:
        """Propose concurrently, or let timeouts make one replica finish the work of others."""
        conductor, draw = self._conductor, self._draw
        actor = conductor.group[0]
        if self._gentle:
            self._work_steadily()
            return actor
        if not conductor.requests or draw.random() < self._unfinished_share:
            self._propose_concurrently()
            return actor
        if draw.random() < self._rival_share:
            conductor.tick(draw.choice([replica for replica in conductor.nodes if replica != actor]), 3.0)
        for _ in range(2):  # the first timeout may only reveal what is missing
            late = [packet for packet in conductor.held(4 * RECENT_STEPS) if packet.delivery.replica == actor]
            conductor.tick(actor, self._timeout_units)
            replies = self._feedback.replies_to(conductor.in_flight)
            if draw.random() < self._late_share:  # the replies to an earlier attempt overtake those to this one
                late = [packet for packet in late if packet.delivery.detail in replies]
                conductor.in_flight.extendleft(late[-conductor.burst_max :])
            elif draw.random() < self._late_share:
                conductor.held_types |= replies
                conductor.drain()
                break
            conductor.drain()
        return actor

    def _work_steadily(self) -> None:
        """Let time pass evenly and deliver everything, so that elections inside the protocol can finish."""
        conductor = self._conductor
        for _ in range(self._draw.randrange(3, 8)):
            for replica in conductor.group:
                conductor.tick(replica, 0.3)
                conductor.drain()
            conductor.propose(self._draw.choice(conductor.group))
            conductor.drain()

    def _propose_concurrently(self) -> None:
        """Let each proposal get a random number of message delays far, in a majority of its own."""
        conductor, draw = self._conductor, self._draw
        for index in range(draw.randrange(1, 4)):
            if index:
                conductor.connect(draw.sample(list(conductor.nodes), conductor.majority))
            self._propose(conductor.group[0])
            conductor.drain(draw.choice((0, 1, 1, 2, 2, 3, 8)) * (conductor.majority - 1))
