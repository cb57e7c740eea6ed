"""How a rule is declared, and the few names and the objects that rules choose from."""

from collections.abc import Callable
from typing import NamedTuple

from hypothesis import strategies as st

from tests.model.records import PURGED


class Rule(NamedTuple):
    function: Callable
    calls: tuple[str, ...]
    arguments: dict
    also: tuple[str, ...]
    weight: int


class Pick(NamedTuple):
    """An argument that is one of the model's objects. Its rule applies only while there is one."""

    candidates: Callable


def rule(*calls, also=(), weight=1, **arguments):
    """Declare a function of a world as a rule.

    Args:
        calls: alternative ways to make the change. If there are several, the function receives one as ``via``. A step
            fails unless it has made that call.
        also: calls that only some steps make.
        weight: how often it is chosen, relative to other rules.
        arguments: strategies, or instances of `Pick`.
    """
    return lambda function: Rule(function, calls, arguments, tuple(also), weight)


def one_of(*values):
    return st.sampled_from(values)


FLAG = st.booleans()
EXPERIMENT_NAME = one_of("vision", "speech")
RUN_NAME = one_of("baseline", "tuned")
MODEL_NAMES = ("net", "vit")
MODEL_NAME = one_of(*MODEL_NAMES)
ALIAS = one_of("production", "candidate")
TAG_NAMES = ("team", "note")
TAG = one_of(*TAG_NAMES)
TAG_VALUE = one_of("red", "blue")
METRICS = ("loss", "acc")
METRIC = one_of(*METRICS)
STEP = st.integers(0, 4)
PARAM = one_of(("optimizer", "adam"), ("optimizer", "sgd"), ("layers", 2), ("layers", 3))
CHECKPOINTS = "epoch-*.pt"
FILE_NAME = one_of("epoch-1.pt", "epoch-2.pt", "epoch-3.pt", "best.pt")

EXPERIMENT = Pick(lambda model: model.experiments)
RUN = Pick(lambda model: model.runs)
MODEL = Pick(lambda model: list(model.models.values()))
VERSION = Pick(lambda model: [each for each in model.versions if not each.model.deleted])
VERSION_WITH_FILES = Pick(
    lambda model: [each for each in VERSION.candidates(model) if each.state != PURGED and not each.is_prompt]
)
