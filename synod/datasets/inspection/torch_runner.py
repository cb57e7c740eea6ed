"""Runs a hooked PyTorch module on records."""

from __future__ import annotations

import functools
import hashlib
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from synod.datasets.inspection.batching import in_groups
from synod.datasets.inspection.hooks import BatchTarget, Behaviour, HookedModule, Target
from synod.datasets.inspection.layers import import_library
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.tokens import Tokenizer, encode_checked


def digest_weights(module: Any) -> str:
    """Return the SHA-256 of a module's structure, parameters and buffers."""
    state = hashlib.sha256(repr(module).encode())
    for key, tensor in {**dict(module.named_buffers()), **module.state_dict()}.items():
        held = tensor.detach().cpu()
        # NumPy lacks some low-precision types; converting them to single precision is exact.
        held = held.float() if held.is_floating_point() and held.element_size() < 4 else held
        state.update(f"{key} {tensor.dtype}".encode() + held.numpy().tobytes())
    return state.hexdigest()


class TorchRunner:
    """Builds a module's input from records, and batches them so that padding changes no result."""

    def __init__(
        self, module: Any, hooked: HookedModule, encode: Callable[[Any], Any] | None, tokenizer: Tokenizer | None
    ) -> None:
        self._torch = import_library("torch", "PyTorch")
        self._module, self._hooked, self._encode, self._tokenizer = module, hooked, encode, tokenizer
        self._left_padded = encode is not None and tokenizer is not None and tokenizer.padding_side == "left"

    def activations(self, records: Any) -> dict[str, Array]:
        return self._unless_masked(lambda some: self._hooked.activations(self._inputs(some)), records)

    def ablated(self, records: Any, *ablation: Any) -> Array:
        return self._unless_masked(lambda some: {"": self._hooked.ablated(self._inputs(some), *ablation)}, records)[""]

    def gradients(self, behaviour: Behaviour, target: Target, records: Any) -> dict[str, Array]:
        def run(some: Any) -> dict[str, Array]:
            given = self._inputs(some)
            real = functools.partial(self._real_positions, some, given)
            return self._hooked.gradients(given, behaviour, target, len(some), real)

        # A mask does not help a target such as ``output[:, -1]``.
        try:
            return in_groups(run, records, self._lengths(records), left_padded=self._left_padded)
        except BatchTarget:
            return in_groups(run, records, range(len(records)), left_padded=self._left_padded)

    def _unless_masked(self, run: Callable[[Any], dict[str, Array]], records: Any) -> dict[str, Array]:
        if self._encode is None and self._tokenizer is not None and "attention_mask" not in self._parameters:
            return in_groups(run, records, self._lengths(records))
        return run(records)

    @functools.cached_property
    def _parameters(self) -> set[str]:
        accepted = set(inspect.signature(self._module.forward).parameters)
        return accepted if "input_ids" in accepted else set()

    def _lengths(self, records: Any) -> list[int]:
        if self._tokenizer is not None:
            return [each.count for each in self._tokenizer(records)]
        return [len(each) if isinstance(each, Sequence) else 0 for each in records]

    def _real_positions(self, records: Any, given: Any, width: int) -> Array | None:
        mask = given.get("attention_mask") if isinstance(given, Mapping) else None
        if mask is not None and tuple(mask.shape) == (len(records), width):
            return np.array(mask.tolist(), bool)
        lengths = np.array(self._lengths(records))[:, None]
        if (lengths > width).any() or (self._tokenizer is None and (lengths != width).any()):
            return None
        return np.asarray(np.arange(width)[:: -1 if self._left_padded else 1] < lengths)

    def _inputs(self, records: Any) -> Any:
        if self._encode is not None:
            return encode_checked(self._encode, self._tokenizer, records)
        if self._tokenizer is None:
            return _tensor(self._torch, self._module, records)
        given = {key: _tensor(self._torch, self._module, each) for key, each in self._tokenizer.inputs(records).items()}
        return {key: each for key, each in given.items() if key in self._parameters} or given["input_ids"]


def _tensor(torch: Any, module: Any, records: Any) -> Any:
    """Convert records to a tensor with the device and floating-point type of the module's weights."""
    given = torch.as_tensor(records)
    weight = next(iter(module.parameters()), given)
    return given.to(weight.device, weight.dtype if given.is_floating_point() else given.dtype)
