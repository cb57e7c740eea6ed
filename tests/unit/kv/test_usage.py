"""Pages of the usage by prefix."""

from collections import Counter
from random import Random

import pytest

from replica.kv import operations as kv
from replica.kv import usage
from replica.kv.memory import MemoryStore
from replica.kv.steps import STEP_RECORDS, finish

from .support import Replica


def measure(replica, first=b"", last=b"", start=0, depth=1):
    """Return the figures by prefix and column, and the number of pages."""
    totals, resume, pages = Counter(), b"", 0
    while resume or not pages:
        (page,) = replica.machine.query([kv.MeasureUsage(first, last, start, depth, resume)])
        for prefix, *figures in page.rows:
            totals.update({(prefix, name): n for name, n in zip(("keys", "live", "history"), figures, strict=True)})
        resume, pages = page.resume, pages + 1
    return +totals, pages


@pytest.mark.parametrize(
    ("key", "start", "depth", "group"),
    [
        (b"a/b/c", 0, 0, b""),
        (b"a/b/c", 0, 1, b"a/"),
        (b"a/b/c", 0, 9, b"a/b/"),
        (b"a/b/c", 2, 1, b"a/b/"),
        (b"ab", 1, 1, b"a"),
    ],
)
def test_a_key_belongs_to_its_longest_prefix_within_the_depth(key, start, depth, group):
    assert usage.group_of(key, start, depth) == group


@pytest.mark.parametrize("seed", range(4))
def test_the_pages_add_up_to_what_was_written_even_where_one_ends_within_a_key(replica, seed, monkeypatch):
    monkeypatch.setattr(usage, "PAGE_COST", 1)
    random, live, expected = Random(seed), {}, Counter()
    keys = [prefix + name for prefix in (b"", b"a/", b"a/b/", b"b\x00/") for name in (b"k", b"k\x00", b"l")]
    replica.do(kv.Put(kv.SYSTEM_PREFIX + b"x", b"hidden"), system=True)
    for _ in range(150):
        key, value = random.choice(keys), random.choice([None, b"", b"v" * 30, b"v" * 3000])
        replica.do(kv.Delete(key) if value is None else kv.Put(key, value))
        if key in live:
            expected[usage.group_of(key, 0, 1), "history"] += live.pop(key) + (len(key) if value is None else 0)
        if value is not None:
            live[key] = len(key) + len(value)
        if random.random() < 0.1:
            replica.restart()
    for key, size in live.items():
        expected.update({(usage.group_of(key, 0, 1), "keys"): 1, (usage.group_of(key, 0, 1), "live"): size})
    replica.machine.history.meter.step_records = 3
    totals, pages = measure(replica)
    assert (totals, pages > len(keys)) == (expected, True)
    assert measure(replica, b"a/", b"a0")[0] == Counter({name: n for name, n in expected.items() if name[0] == b"a/"})
    replica.do(kv.Compact(replica.machine.revision))
    replica.machine.commit()
    assert measure(replica)[0] == Counter({name: n for name, n in expected.items() if name[1] != "history"})


def test_a_page_has_bounded_steps_and_ignores_what_is_written_meanwhile():
    replica = Replica(MemoryStore())
    for page in range(6):
        replica.do(*(kv.Put(b"a/%d%03d" % (page, number), b"") for number in range(1000)))
    replica.restart()
    costs = list(replica.machine.query_steps([kv.MeasureUsage(b"", b"")]))
    assert sum(costs[:-1]) <= usage.PAGE_COST + 2 * STEP_RECORDS
    assert max(costs[:-1]) <= 2 * STEP_RECORDS
    steps = replica.machine.query_steps([kv.MeasureUsage(b"a/5", b"")])
    next(steps)
    replica.do(kv.Put(b"a/5998", b"later"), kv.Delete(b"a/5999"), kv.Put(b"z", b""), kv.Compact(6003))
    replica.machine.commit()
    assert finish(steps)[0].rows == ((b"", 1000, 6000, 0),)


@pytest.mark.parametrize("resume", [b"\x00", b"a", b"nonsense" * 9])
def test_no_continuation_leads_out_of_the_interval(replica, resume):
    replica.do(kv.Put(b"a", b"secret"), kv.Put(b"z", b"secret"))
    assert replica.machine.query([kv.MeasureUsage(b"b", b"c", resume=resume)])[0].rows == ()
