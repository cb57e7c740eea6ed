"""A character-level recurrent language model in plain NumPy.

This is an Elman network (*Finding structure in time*, 1990): the hidden state after a character is
``tanh(U[character] + W state + b)``, and the next character's distribution is a softmax of a linear function of it.
Training uses truncated backpropagation through time and Adam (Kingma and Ba, 2015).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

Array = np.ndarray[Any, Any]

END = "\n"
"""Separator between texts."""

WINDOW = 40
"""Length of a training window, sampled from anywhere in the texts."""


@dataclass(frozen=True, slots=True)
class Network:
    """The alphabet and the weights."""

    alphabet: str
    weights: dict[str, Array]

    def codes(self, text: str) -> Array:
        """Return the text as indices into the alphabet."""
        places = np.zeros(128, np.intp)
        places[[ord(letter) for letter in self.alphabet]] = np.arange(len(self.alphabet))
        found: Array = places[np.frombuffer(text.encode("ascii"), np.uint8)]
        return found

    def step(self, state: Array, codes: Array) -> Array:
        """Return the hidden state after one more character of each text."""
        read, recurrent, bias = (self.weights[name] for name in ("read", "recurrent", "bias"))
        found: Array = state @ recurrent
        found += (read + bias)[codes]
        np.tanh(found, out=found)
        return found

    def states(self, codes: Array) -> Array:
        """Return the hidden states for texts of equal length: (symbols, texts, units)."""
        state = np.zeros((len(codes), len(self.weights["bias"])), np.float32)
        return np.stack([state := self.step(state, column) for column in codes.T])

    def __call__(self, texts: Sequence[str]) -> list[Array]:
        """The activations of each text: (symbols, units)."""
        lengths = np.fromiter(map(len, texts), np.intp, len(texts))
        begins, codes = np.cumsum(lengths) - lengths, self.codes("".join(texts))
        found = np.empty((len(codes), len(self.weights["bias"])), np.float32)
        # Sort by descending length, so that the unfinished texts are always a prefix.
        order = np.argsort(-lengths, kind="stable")
        state = np.zeros((len(texts), found.shape[1]), np.float32)
        for place in range(int(lengths.max())):
            alive = begins[order[: int((lengths > place).sum())]] + place
            state = self.step(state[: len(alive)], codes[alive])
            found[alive] = state
        return np.split(found, begins[1:])


def gradients(network: Network, codes: Array) -> tuple[float, dict[str, Array]]:
    """Return the mean loss per character in nats, and its gradient for each weight."""
    weights = network.weights
    states = network.states(codes)
    # Each state predicts the character after it; the last one has none.
    states, read, targets = states[:-1], codes[:, :-1].T, codes[:, 1:].T
    count = targets.size
    scores = states @ weights["write"] + weights["offset"]
    scores -= scores.max(axis=2, keepdims=True)
    np.exp(scores, out=scores)
    scores /= scores.sum(axis=2, keepdims=True)
    target_probabilities = np.take_along_axis(scores, targets[..., None], axis=2)
    loss = float(-np.log(target_probabilities + 1e-12).mean())
    np.put_along_axis(scores, targets[..., None], target_probabilities - 1, axis=2)
    scores /= count
    found = {name: np.zeros_like(weight) for name, weight in weights.items()}
    found["write"] = states.reshape(-1, states.shape[2]).T @ scores.reshape(-1, scores.shape[2])
    found["offset"] = scores.sum(axis=(0, 1))
    delta = np.zeros_like(states[0])
    for place in reversed(range(len(states))):
        delta = (scores[place] @ weights["write"].T + delta) * (1 - states[place] ** 2)
        np.add.at(found["read"], read[place], delta)
        found["bias"] += delta.sum(axis=0)
        if place:
            found["recurrent"] += states[place - 1].T @ delta
        delta = delta @ weights["recurrent"].T
    return loss, found


def train(
    texts: Sequence[str], *, units: int = 512, steps: int = 300, batch: int = 64, rate: float = 2e-3, seed: int = 0
) -> tuple[Network, list[float]]:
    """Train for ``steps`` batches; return the network and the loss of each batch."""
    rng = np.random.default_rng(seed)
    stream = END.join(texts) + END
    alphabet = "".join(sorted(set(stream)))
    start, _ = np.linalg.qr(rng.normal(size=(units, units)))
    shapes = {"read": (len(alphabet), units), "write": (units, len(alphabet))}
    weights: dict[str, np.ndarray] = {
        name: rng.normal(scale=0.1, size=shape).astype(np.float32) for name, shape in shapes.items()
    }
    weights["recurrent"] = (0.9 * start).astype(np.float32)
    weights |= {"bias": np.zeros(units, np.float32), "offset": np.zeros(len(alphabet), np.float32)}
    network = Network(alphabet, weights)
    mean = {name: np.zeros_like(weight) for name, weight in weights.items()}
    square = {name: np.zeros_like(weight) for name, weight in weights.items()}
    codes, window = network.codes(stream), np.arange(min(WINDOW, len(stream) - 1) + 1)
    losses = []
    for step in range(1, steps + 1):
        begins = rng.integers(len(codes) - len(window) + 1, size=(batch, 1))
        loss, grads = gradients(network, codes[begins + window])
        losses.append(loss)
        # Clip the gradient norm, since long windows can make gradients explode.
        length = np.sqrt(sum(float((grad**2).sum()) for grad in grads.values()))
        for name in weights:
            grad = grads[name] * min(1.0, 1.0 / length)
            mean[name] += 0.1 * (grad - mean[name])
            square[name] += 0.001 * (grad**2 - square[name])
            scaled = np.sqrt(square[name] / (1 - 0.999**step)) + 1e-8
            weights[name] -= rate * min(1.0, 2 * (1 - step / steps)) * mean[name] / (1 - 0.9**step) / scaled
    return network, losses
