"""A run's *home*: the one experiment that stands for it where only one can, as in MLflow's API or a table's column.

A child or a fork that names no experiment is a member of ``default``, which scopes its key, and of the experiments that
it inherits. So ``default`` is the home only of what has no other experiment. The rule needs no record, and therefore
holds for the runs of every release. A run's artifact URI does not follow its home: see `identifiers.artifact_uri_of`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeVar

from synod.metadata.model import DEFAULT_EXPERIMENT, EXPERIMENT, AnyObject, is_deleted

T = TypeVar("T", bound=AnyObject)

IMPLICIT_ROLE: Final = "implicit"
"""The role of the edge from a child run to ``default``, if the caller did not name that experiment.

Such a membership does not keep the child once its parent and its home are deleted. A call that names ``default`` writes
the edge again without a role. Forks, and the children of releases up to 0.10.0, never have it.
"""


def rank_homes(contexts: Iterable[T]) -> list[T]:
    """Return the experiments among contexts: live before deleted ones, older before newer ones, ``default`` last."""
    experiments = (each for each in contexts if each.type == EXPERIMENT)
    return sorted(experiments, key=lambda each: (is_default(each), is_deleted(each), each.id))


def choose_home(contexts: Iterable[T]) -> T | None:
    """Return the home of a run or an output with these contexts, or None if none of them is an experiment."""
    return next(iter(rank_homes(contexts)), None)


def find_other_home(contexts: Iterable[T]) -> T | None:
    """Like `choose_home`, but return None if the home is deleted or is ``default``."""
    home = choose_home(contexts)
    return None if home is None or is_default(home) or is_deleted(home) else home


def is_default(context: AnyObject) -> bool:
    """Return True for the experiment ``default``. Once it is renamed, it is an experiment like any other."""
    return (context.type, context.name) == (EXPERIMENT, DEFAULT_EXPERIMENT)
