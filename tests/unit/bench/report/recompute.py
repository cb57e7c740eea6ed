"""Computes a run's figures from its whole history, by the definitions in the manual. It shares no code with Synod."""

import json
import math
from collections import Counter
from itertools import pairwise
from statistics import fmean, stdev
from typing import NamedTuple


class Operation(NamedTuple):
    region: str
    kind: str
    began: float
    """When it was due in an open loop, and when it was sent in a closed one."""
    ended: float
    outcome: str


MARGIN_S = 0.25
T_95 = {2: 12.7062, 3: 4.3027}
"""Student's t for a 95 % interval, by the number of repetitions."""


def ms(operation):
    return 1e3 * (operation.ended - operation.began)


def weighted(operations):
    """Return each latency with its weight. All regions have the same share of the clients."""
    counts = Counter(each.region for each in operations)
    return [(ms(each), 1 / counts[each.region] / len(counts)) for each in operations]


def mean(pairs):
    return sum(value * weight for value, weight in pairs) if pairs else None


def percentile(pairs, percent):
    reached = 0.0
    for value, weight in sorted(pairs):
        if (reached := reached + weight) >= percent / 100 - 1e-7:
            return value
    return None


def sample_size(pairs):
    return 1 / sum(weight**2 for _, weight in pairs)


def is_supported(pairs, percent):
    return percent <= 50 or sample_size(pairs) * (1 - percent / 100) >= 5 - 1e-6


def half_width(values):
    return T_95[len(values)] * stdev(values) / math.sqrt(len(values))


def ratio(above, below):
    """Return the ratio of two means of paired repetitions, and the ends of its interval."""
    factor = math.exp(half_width([a / fmean(above) - b / fmean(below) for a, b in zip(above, below, strict=True)]))
    quotient = fmean(above) / fmean(below)
    return [quotient, quotient / factor, quotient * factor]


class Run:
    """A history, with the ``load`` table of its experiment."""

    def __init__(self, path, load):
        header, *events = map(json.loads, path.read_text().splitlines())
        regions = header["attributes"]["regions"]
        calls = {each["id"]: each for each in events if each["type"] == "invoke" and each["client"] in regions}
        self.operations = [
            Operation(
                regions[call["client"]],
                {"get": "read", "put": "write"}[call["operation"]],
                call.get("intended", call["time"]),
                each["time"],
                each["type"],
            )
            for each in events
            if each["type"] in {"ok", "fail", "unknown"} and (call := calls.get(each["id"]))
        ]
        self.unanswered = len(calls) - len(self.operations)
        self.completed = [each for each in self.operations if each.outcome == "ok"]
        self.faults = [each for each in events if each["type"] == "fault"]
        self.regions = list(dict.fromkeys(regions.values()))
        self.load, self.is_open = load, load["loop"] == "open"
        self.first, self.last = load["warm_up_s"], load["warm_up_s"] + load["seconds"]

    def counted(self, region=None, kind=None, outcome="ok"):
        """Return the operations of the measurement interval: those that were due in it, or else that ended in it."""
        return [
            each
            for each in self.operations
            if self.first <= (each.began if self.is_open else each.ended) < self.last
            if region in {None, each.region} and kind in {None, each.kind} and each.outcome == outcome
        ]

    def latencies(self, region=None, kind=None):
        return weighted(self.counted(region, kind))

    def ended(self, first, last, region=None, kind=None):
        selected = (each for each in self.completed if region in {None, each.region} and kind in {None, each.kind})
        return [each for each in selected if first <= each.ended < last]

    def throughput(self, region=None, kind=None):
        return len(self.ended(self.first, self.last, region, kind)) / self.load["seconds"]

    def longest_pause_ms(self, first=0.0, last=math.inf):
        times = [self.first, *sorted(each.ended for each in self.ended(self.first, self.last)), self.last]
        return 1e3 * max(end - start for start, end in pairwise(times) if start < last and end > first)

    def windows(self):
        """Return the bounds of the time windows. The last has no end."""
        width = self.load["window_s"]
        count = math.ceil(round((self.last + self.load["cool_down_s"]) / width, 4))
        return list(pairwise([*(index * width for index in range(count)), math.inf]))

    def mean_of_windows(self, first, last, region):
        """Return the mean latency of what ended in the time windows that lie wholly between two times."""
        whole = [(a, b) for a, b in self.windows() if first - 1e-9 <= a and b <= last + 1e-9]
        return mean(weighted(self.ended(whole[0][0], whole[-1][1], region)))

    def phases(self):
        """Return the bounds, the throughput and the mean latency of each phase."""
        times = {round(at, 2) for each in self.faults for at in (each["time"], each.get("until") or math.inf)}
        cuts = [self.first, *sorted(at for at in times if self.first < at < self.last), self.last]
        return [
            (a, b, len(self.ended(a, b)) / (b - a), mean(weighted([x for x in self.completed if a <= x.began < b])))
            for a, b in pairwise(cuts)
        ]

    def impact(self, region):
        """Return what the faults did to a region's operations."""
        fault_s, width = self.faults[0]["time"], self.load["window_s"]
        usual = self.ended(math.ceil(self.first / width) * width, int(fault_s / width) * width, region)
        threshold_ms = percentile(weighted(usual), 99) + 1e3 * MARGIN_S
        own = [x for x in self.operations if x.region == region and x.ended >= self.first and x.began < self.last]
        since = [each for each in own if each.ended >= fault_s]
        failed = [each for each in since if each.outcome != "ok"]
        delayed = [each for each in since if each.outcome == "ok" and ms(each) > threshold_ms]
        disrupted_s, reached = 0.0, -math.inf
        for each in sorted([*delayed, *failed], key=lambda each: each.began):
            disrupted_s += max(0.0, each.ended - (reached if each.began - reached <= MARGIN_S else each.began))
            reached = max(reached, each.ended)
        share = (len(delayed) + len(failed)) / len(own)
        if not self.is_open:  # a client pauses for 20 ms after a failure
            spans = [(x.began, x.ended + 0.02 * (x.outcome != "ok")) for x in (*delayed, *failed)]
            stalled_s = sum(min(end, self.last) - max(start, self.first) for start, end in spans)
            share = stalled_s / self.load["seconds"] / (self.load["in_flight"] / len(self.regions))
        return {
            "share": share,
            "delayed": len(delayed) / len(own),
            "failed": len(failed) / len(own),
            "threshold_ms": threshold_ms,
            "longest_wait_ms": max(map(ms, since), default=0.0),
            "disrupted_s": disrupted_s,
        }
