"""Three replicas on slow links, in virtual time. As a program, it prints read latency against the write rate."""

import random
import sys
from collections import deque
from statistics import mean

from replica.consensus.registry import find_protocol
from replica.simulation.story import Story

STEP_S = 0.002


class WideArea(Story):
    """A cluster led by replica 1, with the same delay on all links and instant disks."""

    def __init__(self, protocol, round_trip_s, **options):
        super().__init__(spec=find_protocol(protocol), options=options)
        self.elect(1)
        self._in_transit = deque([] for _ in range(round(round_trip_s / 2 / STEP_S)))

    def tick(self):
        """Advance all clocks by one step, and deliver the messages that are due."""
        self._in_transit.append(self.wires)
        self._in_transit.popleft()
        self.wires = self._in_transit[0]
        due = len(self.wires)
        for replica in self.replicas.values():
            replica.clock += STEP_S
            if replica.driver.next_deadline() <= replica.clock:
                replica.step()
        for _ in range(due):
            self.deliver(0)

    def measure(self, writes_per_s, seconds, warm_up_s=3.0):
        """Return the mean read latency in seconds at the leader and at a follower, under random arrivals."""
        draw, pending, latencies = random.Random(0), [], {1: [], 2: []}
        for step in range(round((warm_up_s + seconds) / STEP_S)):
            self.tick()
            if draw.random() < writes_per_s * STEP_S:
                self[1].propose(b"write")
            if step * STEP_S > warm_up_s and draw.random() < 0.05:
                for reader in latencies:
                    self[reader].read(step)
                    pending.append((reader, step))
            for reader, began in [read for read in pending if read[1] in self[read[0]].granted]:
                pending.remove((reader, began))
                latencies[reader].append((step - began) * STEP_S)
        assert not any(self[reader].refused_reads for reader in latencies)
        return mean(latencies[1]), mean(latencies[2])


if __name__ == "__main__":
    for rate in (0, 1, 10, 100):
        clusters = (WideArea("multipaxos", 0.1), WideArea("bodega", 0.1), WideArea("bodega", 0.1, vote_notices=True))
        cells = [" / ".join(f"{1000 * s:.0f}" for s in cluster.measure(rate, 30.0)) for cluster in clusters]
        sys.stdout.write(f"| {rate} | {' | '.join(cells)} |\n")
