"""The order in which a running cluster adds and removes members to reach a placement."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from itertools import accumulate
from typing import NamedTuple


class MemberChange(NamedTuple):
    """The addition or removal of one member."""

    region: str
    removed: int
    """The id of the member to remove; 0 to add one."""
    survives_regions: int
    """How many regions may fail after this change."""


def order_changes(
    members: Mapping[int, str], placement: Sequence[str], *, leader: str, survive_regions: int
) -> list[MemberChange]:
    """Return the fewest changes that turn ``members`` (regions by id) into ``placement``.

    Members are added before others are removed, so the cluster never shrinks on the way, unless a removal keeps up the
    regions that it survives. Members in the current ``leader``'s region go last.
    """
    regions, wanted = Counter(members.values()), Counter(placement)
    pending = [(region, 0) for region in (wanted - regions).elements()]
    for region, surplus in (regions - wanted).items():
        pending += [(region, replica) for replica, at in members.items() if at == region][-surplus:]
    smallest = min(len(members), len(placement))

    def after(change: tuple[str, int]) -> Counter[str]:
        region, removed = change
        return regions - Counter([region]) if removed else regions + Counter([region])

    @cache
    def has_safe_order(sites: tuple[str, ...]) -> bool:
        """Return True if members in ``sites`` survive what was asked, and can do so all the way to the placement."""
        now = Counter(sites)
        if len(sites) < smallest or _survived(now.values()) < survive_regions:
            return False
        steps = [now + Counter([site]) for site in wanted - now] + [now - Counter([site]) for site in now - wanted]
        return not steps or any(has_safe_order(tuple(sorted(step.elements()))) for step in steps)

    def safety(change: tuple[str, int]) -> tuple[bool, bool, int, bool, bool]:
        left = after(change)
        return (
            has_safe_order(tuple(sorted(left.elements()))),
            left.total() >= smallest,
            min(survive_regions, _survived(left.values())),
            not change[1],
            change[0] != leader,
        )

    changes = []
    while pending:
        pending.remove(change := max(pending, key=safety))
        regions = after(change)
        changes.append(MemberChange(*change, _survived(regions.values())))
    return changes


def _survived(sizes: Iterable[int]) -> int:
    """Return how many regions with these numbers of members may fail and leave a majority."""
    lost = list(accumulate(sorted(sizes, reverse=True)))
    return sum(2 * count < lost[-1] for count in lost) if lost else 0
