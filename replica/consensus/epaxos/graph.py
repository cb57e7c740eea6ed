"""The EPaxos dependency graph of unexecuted instances, and its strongly connected components.

An instance *depends* on every instance that its dependencies cover and that interferes with it. The edges are thus a
function of the decisions, and the same on all replicas. Among a space's instances that touch a key, the highest writer
represents the earlier ones, since it depends on them itself. `DependencyGraph` omits the edges that this implies, so a
key that all replicas write costs one edge per space.

`components` is Tarjan's algorithm (1972) without recursion, so a long chain cannot overflow the stack. It yields each
component after those that it depends on, and stops at an instance whose edges are unknown.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from .instance import Instance, Space
from .messages import InstanceId

EdgeLookup: TypeAlias = Callable[[Instance], InstanceId | list[Instance]]
"""Returns an instance's dependencies, or the id of the instance that must be learned first."""

UNINDEXED_MAX: Final = 8
"""Up to this many multi-key instances are compared pairwise instead of indexed by key, which is much cheaper."""


class DependencyGraph:
    """The unexecuted instances whose value is known, indexed by the keys that they touch."""

    def __init__(self, spaces: Sequence[Space]) -> None:
        self._spaces = spaces
        # By key and rank: 2 * number, and one more if it writes the key; ascending.
        self._by_key: dict[bytes, dict[int, list[int]]] = {}
        self._wide: dict[InstanceId, Instance] = {}
        self._unindexed: dict[InstanceId, Instance] = {}

    def __len__(self) -> int:
        return len(self._by_key) + len(self._unindexed)

    def add(self, instance: Instance) -> None:
        """Add an instance whose value has become known."""
        access = instance.access
        assert access is not None
        if len(access.writes) + len(access.reads) > 1 and len(self._unindexed) < UNINDEXED_MAX:
            self._unindexed[instance.id] = instance
            return
        rank, by_key = instance.rank, self._by_key
        for keys, mark in ((access.writes, 2 * instance.number + 1), (access.reads, 2 * instance.number)):
            for key in keys:
                rows = by_key.get(key)
                if rows is None:
                    by_key[key] = {rank: [mark]}
                    continue
                row = rows.setdefault(rank, [])
                if not row or row[-1] < mark:
                    row.append(mark)
                else:
                    insort(row, mark)
        if access.wide:
            self._wide[instance.id] = instance

    def remove(self, instance: Instance) -> None:
        """Remove an instance that was executed or decided as a no-op."""
        access = instance.access
        assert access is not None
        if self._unindexed.pop(instance.id, None) is not None:
            return
        rank, by_key = instance.rank, self._by_key
        for keys, mark in ((access.writes, 2 * instance.number + 1), (access.reads, 2 * instance.number)):
            for key in keys:
                rows = by_key[key]
                row = rows[rank]
                if len(row) > 1:
                    del row[0 if row[0] == mark else bisect_left(row, mark)]
                elif len(rows) > 1:
                    del rows[rank]
                else:
                    del by_key[key]
        if access.wide:
            del self._wide[instance.id]

    def edges(self, instance: Instance) -> list[Instance]:
        """Return the known, unexecuted instances that ``instance`` depends on."""
        access = instance.access
        assert access is not None
        dependencies, spaces = instance.dependencies, self._spaces
        found: dict[InstanceId, Instance] = {}
        for keys, writes in ((access.writes, True), (access.reads, False)) if self._by_key else ():
            for rows in filter(None, map(self._by_key.get, keys)):
                for rank, row in rows.items():
                    index = bisect_right(row, 2 * dependencies[rank] + 1)
                    while index:
                        index -= 1
                        mark = row[index]
                        if mark & 1 or writes:
                            other = spaces[rank].live[mark >> 1]
                            found[other.id] = other
                        if mark & 1:
                            break
        for other in (*self._wide.values(), *self._unindexed.values()):
            if (
                other is not instance
                and other.number <= dependencies[other.rank]
                and access.interferes(other.access or access)
            ):
                found[other.id] = other
        if access.wide:
            for space in spaces:
                for number, other in space.live.items():
                    if (
                        number <= dependencies[space.rank]
                        and other.access is not None
                        and access.interferes(other.access)
                    ):
                        found[other.id] = other
        found.pop(instance.id, None)
        return list(found.values())


class ExecutionBlocked(Exception):
    """The instances ``names`` cannot be executed until more is known about the instance ``of``."""

    def __init__(self, of: InstanceId, names: list[InstanceId]) -> None:
        super().__init__(f"{len(names)} instances wait for {of}")
        self.of = of
        self.names = names


def components(root: Instance, edges_of: EdgeLookup) -> Iterator[list[Instance]]:
    """Yield the components that ``root`` reaches, its own last, each sorted by (space, number).

    The caller may remove each from the graph as it is yielded. Raises `ExecutionBlocked` at an instance whose edges are
    unknown, naming every instance that was visited and not yielded: all of them reach it.
    """
    index: dict[InstanceId, int] = {}
    low: dict[InstanceId, int] = {}
    finished: set[InstanceId] = set()
    stack: list[Instance] = []
    path: list[tuple[Instance, Iterator[Instance]]] = []

    def enter(instance: Instance) -> None:
        index[instance.id] = low[instance.id] = len(index)
        stack.append(instance)
        edges = edges_of(instance)
        if isinstance(edges, tuple):
            raise ExecutionBlocked(edges, [waiting.id for waiting in stack])
        path.append((instance, iter(edges)))

    enter(root)
    while path:
        instance, rest = path[-1]
        for other in rest:
            if other.id in finished:
                continue
            if other.id not in index:
                enter(other)
                break
            low[instance.id] = min(low[instance.id], index[other.id])
        else:
            path.pop()
            if path:
                parent = path[-1][0].id
                low[parent] = min(low[parent], low[instance.id])
            if low[instance.id] == index[instance.id]:
                where = next(i for i in range(len(stack) - 1, -1, -1) if stack[i] is instance)
                component = stack[where:]
                del stack[where:]
                finished.update(member.id for member in component)
                yield sorted(component, key=lambda member: member.id)
