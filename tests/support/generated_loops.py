"""Every combination of the choices that the author of a training loop makes, as calls of `loop_shapes`."""

from itertools import product
from typing import NamedTuple

from tests.support.loop_shapes import BATCHES, LOSSES, Call, loop, without


class Choices(NamedTuple):
    prelude: tuple[str, ...]
    """A baseline, a save of the initial weights, or both."""
    training: str
    pair: tuple[str, str]
    """An epoch's validation and its save, in their order."""
    between: str
    skipped: tuple[str, tuple[int, ...]]
    """An action, and the epochs without it."""

    def calls(self, rng):
        """Return the calls, with the epochs renamed so that their losses come in a random order."""
        body = ", ".join(filter(None, (self.training, self.pair[0], self.between, self.pair[1])))
        epochs = without(loop(body), *self.skipped)
        names = rng.sample(range(len(LOSSES)), len(LOSSES))
        # A value at the step of the initial weights is theirs by definition, unless its own weights are saved too.
        if "save" in self.prelude and "val e" in self.pair and self.skipped == ("save", (0, 2, 4)):
            names.sort(key=lambda name: LOSSES[name] != max(LOSSES))
        renamed = [call._replace(epoch=names[call.epoch]) for call in epochs]
        return [Call(action, 0) for action in self.prelude] + renamed


_STEPS = [("val e", "save e"), ("val e+1", "save e+1"), ("val e", "save e+1")]

LOOPS = [
    Choices(*each)
    for each in product(
        [(), ("val",), ("save",), ("save", "val"), ("val", "save")],
        ["", "train e", "train e+1", BATCHES, "train 3*e, train 3*e+1, train 3*e+2"],
        _STEPS + [pair[::-1] for pair in _STEPS],
        ["", "lr e", "lr e+1", "lr 10*e+9"],
        [("val", ()), *product(("val", "save"), ((1, 3, 5), (0, 2, 4)))],
    )
]
