"""Example: track small networks that classify the two-moons data set. ``python -m synod.metadata.examples.moons URL``

A first look at the metadata store, in plain Python. It publishes a data set, trains several networks as runs with
metric curves, and points ``moons-production`` at the best. One run diverges and fails. `synod demo metadata` runs this
example and opens the console.
"""

from __future__ import annotations

import hashlib
import json
import math
import random
import sys
import time
from collections.abc import Callable, Sequence
from typing import Final

from replica.client import connect
from synod.metadata import Artifact, Metadata, NotFound

PRODUCTION: Final = "moons-production"
POINTS: Final = 200
EPOCHS: Final = 60
TRAININGS: Final = ((2, 0.5), (4, 0.5), (8, 0.5), (8, 0.05), (8, 60.0))
"""Hidden units and learning rate of each run; the last rate is too high."""

Example = tuple[float, float, int]


class Diverged(ArithmeticError):
    """The training loss has diverged."""


class Network:
    """A hidden layer of tanh units and a logistic output."""

    def __init__(self, units: int, rng: random.Random) -> None:
        self.hidden = [[rng.gauss(0, 1) for _ in range(3)] for _ in range(units)]
        self.output = [rng.gauss(0, 1) for _ in range(units + 1)]

    def forward(self, x: float, y: float) -> tuple[list[float], float]:
        """Return the hidden activations and the probability of the second class."""
        activations = [math.tanh(a * x + b * y + c) for a, b, c in self.hidden] + [1.0]
        total = sum(weight * unit for weight, unit in zip(self.output, activations, strict=True))
        return activations, 1 / (1 + math.exp(-max(-500.0, min(500.0, total))))

    def step(self, x: float, y: float, moon: int, rate: float) -> None:
        """One step of gradient descent on one example."""
        activations, probability = self.forward(x, y)
        error = probability - moon
        for at, row in enumerate(self.hidden):
            back = rate * error * self.output[at] * (1 - activations[at] ** 2)
            for place, value in enumerate((x, y, 1.0)):
                row[place] -= back * value
        for at, unit in enumerate(activations):
            self.output[at] -= rate * error * unit

    def evaluate(self, examples: Sequence[Example]) -> tuple[float, float]:
        """Return the loss and accuracy."""
        loss, right = 0.0, 0
        for x, y, moon in examples:
            probability = self.forward(x, y)[1]
            loss -= math.log(max(1e-12, probability if moon else 1 - probability))
            right += (probability > 0.5) == bool(moon)
        return loss / len(examples), right / len(examples)


def moons(count: int, rng: random.Random) -> list[Example]:
    """Sample noisy points from two interleaving half circles."""
    made = []
    for number in range(count):
        angle, moon = rng.uniform(0, math.pi), number % 2
        x, y = (1 - math.cos(angle), 0.5 - math.sin(angle)) if moon else (math.cos(angle), math.sin(angle))
        made.append((x + rng.gauss(0, 0.15), y + rng.gauss(0, 0.15), moon))
    return made


def train(md: Metadata, data: Artifact, units: int, rate: float, pause_s: float) -> Artifact:
    """Train one network as a run, and return its model. Raises `Diverged`."""
    rng = random.Random(units)
    training, test = moons(POINTS, rng), moons(POINTS, rng)
    network = Network(units, rng)
    settings = {"units": units, "rate": rate}
    with md.execution("TrainMoons", inputs={"train": data}, context="moons", properties=settings) as run:
        accuracy = 0.0
        for epoch in range(EPOCHS):
            rng.shuffle(training)
            for x, y, moon in training:
                network.step(x, y, moon, rate)
            loss, _ = network.evaluate(training)
            test_loss, accuracy = network.evaluate(test)
            run.log(epoch, {"loss": loss, "test loss": test_loss, "accuracy": accuracy})
            if epoch >= EPOCHS // 6 and loss > 1:
                raise Diverged(f"the loss is {loss:.3g} after {epoch + 1} epochs: a rate of {rate:g} is too high")
            time.sleep(pause_s)
        weights = json.dumps([network.hidden, network.output]).encode()
        digest = "sha256:" + hashlib.sha256(weights).hexdigest()
        made = run.output("MoonsModel", digest=digest, properties={"accuracy": accuracy, "units": units})
    assert made.artifact is not None, "it was published with the run"
    return made.artifact


def main(md: Metadata, *, pause_s: float = 0.0, say: Callable[[str], None] = print) -> Artifact:
    """Run the example and return the best model. ``pause_s`` after each epoch leaves time to watch the curves."""
    md.define_type("MoonsModel", properties={"accuracy": float, "units": int}, index=["accuracy"])
    md.define_type("TrainMoons", kind="execution", properties={"units": int, "rate": float})
    try:
        data = md.resolve("moons@latest")
    except NotFound:
        data = md.publish(md.draft("dataset", "moons", uri="generated:moons", properties={"points": POINTS}))
    for units, rate in TRAININGS:
        try:
            made = train(md, data, units, rate, pause_s)
            say(f"{units} units, rate {rate:g}: {made.properties['accuracy']:.0%} accuracy")
        except Diverged as error:
            say(f"{units} units, rate {rate:g}: {error}")
    best = md.find("MoonsModel", order_by="-properties.accuracy", limit=1)[0]
    assert isinstance(best, Artifact)
    md.alias(PRODUCTION, best)
    return best


if __name__ == "__main__":
    with connect(sys.argv[1] if len(sys.argv) > 1 else "memory:") as store:
        main(Metadata(store))
