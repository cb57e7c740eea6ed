"""Real protocol code on a topology's links, in virtual time and with instant disks: the reference for the formulas."""

import heapq
import random
from collections import defaultdict
from itertools import count
from statistics import fmean

from replica.consensus.interface import Command, Proposed, Received
from replica.simulation.story import Story

WARM_UP_S = 5.0


class VirtualWan(Story):
    """One replica in each region. Replica 1 has the shortest election timeout."""

    def __init__(self, spec, options, topology):
        self._topology, self._regions = topology, dict(enumerate(topology.regions.names, 1))
        self._events, self._order, self._now = [], count(), 0.0
        super().__init__(len(self._regions), spec=spec, options=options, regions=topology.regions.names)
        self[1].clock = 0.3

    def post(self, sender, send):
        for to in send.to:
            message = self.codec.decode_message(self.codec.encode(send.message))
            self._schedule(self._now + self._trip_s(sender, to) / 2, to, Received(sender, message))

    def _trip_s(self, one, other):
        return self._topology.round_trip(self._regions[one], self._regions[other]) / 1e3

    def _schedule(self, at, replica, event):
        heapq.heappush(self._events, (at, next(self._order), replica, event))

    def _next_event(self):
        wait_s, timed = min((at.driver.next_deadline() - at.clock, at.id) for at in self.replicas.values())
        timer = (self._now + max(0, wait_s) + 1e-9, 0, timed, None)
        at, token, replica, event = heapq.heappop(self._events) if self._events and self._events[0] < timer else timer
        for member in self.replicas.values():
            member.clock += at - self._now
        self._now = at
        return token, self[replica], event

    def measure(self, rate, seconds):
        """Return the mean latency in ms by (region, "read" or "write"), each arriving ``rate`` times a second."""
        draw, capabilities = random.Random(0), self[1].driver.capabilities
        writes_at_leader = capabilities.routing == "leader" and not capabilities.follower_writes
        for client in self._regions:
            for kind in ("read", "write") * round(rate * seconds):
                replica = 1 if kind == "write" and writes_at_leader else client
                self._schedule(WARM_UP_S + draw.uniform(0, seconds), replica, (client, kind))
        pending, latencies = defaultdict(dict), defaultdict(list)
        while self._now < WARM_UP_S + seconds + 1:
            token, replica, event = self._next_event()
            waiting = pending[replica.id]
            if isinstance(event, tuple):
                waiting[token] = (*event, self._now)
                if event[1] == "read" and "read-index" in capabilities.reads:
                    replica.read(token)
                else:
                    replica.step(Proposed((Command(b"%d" % token, 1, token, 1),)))
            else:
                replica.step(*filter(None, [event]))
            for token in list(waiting):
                if b"%d" % token in replica.log or replica.granted.get(token, 1e9) <= replica.applied:
                    client, kind, began = waiting.pop(token)
                    latencies[self._regions[client], kind].append(self._now - began + self._trip_s(client, replica.id))
        assert not any(pending.values()), f"not answered: {pending}"
        return {cell: 1e3 * fmean(samples) for cell, samples in latencies.items()}
