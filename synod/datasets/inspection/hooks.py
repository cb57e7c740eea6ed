"""Runs a PyTorch module with forward hooks that capture, differentiate or ablate its layers."""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Literal, TypeAlias

import numpy as np

from synod.datasets.inspection.errors import InspectionError, UnknownLayer, WrongShape
from synod.datasets.inspection.layers import import_library, resolve
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.unit_axes import Units, tracing, units_of, untraced_axis

Behaviour: TypeAlias = Literal["activation", "gradient", "saliency", "gradient x activation"]
Target: TypeAlias = int | Callable[[Any], Any] | None

Visit: TypeAlias = Callable[[str, int, Any], Any]
"""Receives a layer's name, the number of the call from 1, and its output; returns a replacement or None."""

RealPositions: TypeAlias = Callable[[int], Array | None]
"""Given the width of a batch, returns which positions of each record are not padding; None if that is unknown."""


class BatchTarget(Exception):
    """The target is one number for several records, such as their mean loss, so they must be run one by one."""


class HookedModule:
    """A module and the layers to inspect. A layer that runs several times becomes ``name#1``, ``name#2``, and so on."""

    def __init__(
        self, module: Any, layers: Iterable[str] | Mapping[str, str], unit_axis: int | Mapping[str, int] | None = None
    ) -> None:
        self._torch = import_library("torch", "PyTorch")
        self._module = module
        modules = dict(module.named_modules(remove_duplicate=False))
        self.layers = resolve(layers, modules, type(module).__name__)
        self._hooked = {layer: modules[name] for layer, name in self.layers.items()}
        given = unit_axis if isinstance(unit_axis, Mapping) else dict.fromkeys(self.layers, unit_axis)
        if unknown := [layer for layer in given if layer not in self.layers]:
            raise UnknownLayer(f"unit_axis names {unknown}, and the layers are {list(self.layers)}", list(self.layers))
        self._given_axes = {layer: axis for layer, axis in given.items() if axis is not None}
        self._traced: dict[tuple[str, int], Units | None] = {}
        """The units of each call of each layer, from the first forward pass."""

    def activations(self, model_input: Any) -> dict[str, Array]:
        """Return the output of each layer, with the units last."""
        seen: dict[tuple[str, int], Array] = {}

        def visit(layer: str, call: int, output: Any) -> None:
            seen[layer, call] = self._array(layer, call, output, _tensor(output))

        with self._torch.no_grad():
            self._run(model_input, visit)
        return _by_name(seen)

    def gradients(
        self, model_input: Any, behaviour: Behaviour, target: Target, records: int, real: RealPositions
    ) -> dict[str, Array]:
        """Return the gradient of the target with respect to the output of each layer. Raises `BatchTarget`."""
        seen: dict[tuple[str, int], tuple[Any, Any]] = {}

        def visit(layer: str, call: int, output: Any) -> Any:
            tensor = _tensor(output)
            # Frozen weights record no autograd graph. The clone protects the tensor from later in-place operations.
            tensor = tensor if tensor.requires_grad else tensor.detach().clone().requires_grad_()
            seen[layer, call] = output, tensor
            return _replace(output, tensor.clone())

        # cuDNN has no backward pass for recurrent layers in evaluation mode.
        with self._torch.enable_grad(), self._torch.backends.cudnn.flags(enabled=False):
            result = self._run(model_input, visit)
            objective = _objective(result, target, real)
            if not getattr(objective, "requires_grad", False):
                raise InspectionError("the target is not differentiable: compute it with PyTorch from the output")
            if objective.numel() == 1 < records:
                raise BatchTarget
            if callable(target):
                self._refuse_padding(result, objective, real)
            tensors = [tensor for _, tensor in seen.values()]
            gradients = self._torch.autograd.grad(objective.sum(), tensors, allow_unused=True)
        found = {}
        for ((layer, call), (output, tensor)), gradient in zip(seen.items(), gradients, strict=True):
            if gradient is None:
                raise InspectionError(f"the target does not depend on the output of layer {layer!r}")
            values = gradient * tensor if behaviour == "gradient x activation" else gradient
            found[layer, call] = self._array(layer, call, output, values.abs() if behaviour == "saliency" else values)
        return _by_name(found)

    def _refuse_padding(self, output: Any, objective: Any, real: RealPositions) -> None:
        """Raise if a record's target is computed only from the output at its padding."""
        try:
            scores = _prediction(output)
        except WrongShape:
            return
        if scores.ndim != 3 or not scores.requires_grad or (mask := real(scores.shape[1])) is None or mask.all():
            return
        (used,) = self._torch.autograd.grad(objective.sum(), [scores], retain_graph=True, allow_unused=True)
        if used is None or (read := _numpy(used.abs().amax(dim=2)) > 0).shape != mask.shape:
            return
        if (read.any(axis=1) & ~(read & mask).any(axis=1)).any():
            raise InspectionError(
                "the target reads the output at the padding: leave target out for the last real token, or let "
                "encode pad only to the longest record"
            )

    def ablated(self, model_input: Any, name: str, units: Array, values: Array) -> Array:
        """Return the module's output while ``units`` of a layer are held at ``values``."""

        def visit(layer: str, call: int, output: Any) -> Any:
            if name not in {layer, f"{layer}#{call}"} or not len(units):
                return None
            tensor = _tensor(output).clone()
            axis = self._unit_axis(layer, call, tensor)
            tensor.movedim(axis, -1)[..., units.tolist()] = tensor.new_tensor(values.tolist())
            return _replace(output, tensor)

        with self._torch.no_grad():
            return _numpy(_prediction(self._run(model_input, visit)))

    def _run(self, model_input: Any, visit: Visit) -> Any:
        calls = Counter[str]()
        is_first = not self._traced

        def hook(layer: str, _module: Any, _inputs: Any, output: Any) -> Any:
            calls[layer] += 1
            self._traced.setdefault((layer, calls[layer]), units_of(_tensor(output)))
            return visit(layer, calls[layer], output)

        hooks = [inner.register_forward_hook(functools.partial(hook, layer)) for layer, inner in self._hooked.items()]
        training = [inner for inner in self._module.modules() if inner.training]
        try:
            self._module.eval()
            with tracing(self._torch) if is_first else contextlib.nullcontext():
                if isinstance(model_input, Mapping) and _takes_keywords(self._module, model_input):
                    output = self._module(**model_input)
                else:
                    output = self._module(*model_input if isinstance(model_input, tuple) else (model_input,))
        except BaseException:
            self._traced = {} if is_first else self._traced
            raise
        finally:
            for inner in training:
                inner.training = True
            for each in hooks:
                each.remove()
        if missing := [layer for layer in self.layers if not calls[layer]]:
            raise UnknownLayer(
                f"these layers were not called in the forward pass of {type(self._module).__name__}: {missing}"
            )
        return output

    def _array(self, layer: str, call: int, output: Any, tensor: Any) -> Array:
        """Copy a tensor that is laid out as the layer's output, and put the records first and the units last."""
        first = output[0] if type(output) is tuple else output
        if hasattr(first, "batch_sizes"):
            return _numpy(self._torch.nn.utils.rnn.pad_packed_sequence(_replace(first, tensor), batch_first=True)[0])
        values, module = _numpy(tensor), self._hooked[layer]
        # In a transformer layer, the attention module's ``batch_first`` determines the dimension order.
        if values.ndim == 3 and not getattr(getattr(module, "self_attn", module), "batch_first", True):
            return values.swapaxes(0, 1)
        return np.moveaxis(values, self._unit_axis(layer, call, tensor), -1) if values.ndim else values

    def _unit_axis(self, layer: str, call: int, tensor: Any) -> int:
        shape = tuple(tensor.shape)
        if (given := self._given_axes.get(layer)) is not None:
            if not 0 < abs(given) < len(shape):
                raise WrongShape(f"layer {layer!r} has the shape {shape}, so its unit_axis cannot be {given}")
            return given
        if len(shape) <= 2:
            return -1
        # Later calls of a recurrent cell or a shared activation were not traced.
        units = self._traced.get((layer, call)) or self._traced.get((layer, 1))
        if units is None:
            return untraced_axis(layer, shape, "unit_axis=")
        if not units.axis or units.axis >= len(shape):
            raise WrongShape(
                f"layer {layer!r} has the shape {shape}: which dimension holds its units? State it with unit_axis="
            )
        return units.axis


def _numpy(tensor: Any) -> Array:
    """Copy a tensor to NumPy. A view could be overwritten by a later in-place operation."""
    held = tensor.detach().cpu()
    found: Array = (held if held.element_size() == 8 else held.float()).numpy().copy()
    return found


def _tensor(output: Any) -> Any:
    """Return an output's first tensor; recurrent and transformer layers return more than their hidden states."""
    if hasattr(output, "detach"):
        return output
    if isinstance(output, Mapping | tuple | list) and len(output):
        return _tensor(next(iter(output.values() if isinstance(output, Mapping) else output)))
    raise WrongShape(f"a layer returned {type(output).__name__} instead of a tensor")


def _replace(output: Any, tensor: Any) -> Any:
    """Return the output with its first tensor replaced."""
    if hasattr(output, "detach"):
        return tensor
    if isinstance(output, Mapping):
        changed: Any = copy.copy(output)
        key = next(iter(output))
        changed[key] = _replace(output[key], tensor)
        return changed
    parts = [_replace(output[0], tensor), *output[1:]]
    return type(output)(*parts) if hasattr(output, "_fields") else type(output)(parts)


def _prediction(output: Any) -> Any:
    return output["logits"] if isinstance(output, Mapping) and "logits" in output else _tensor(output)


def _objective(output: Any, target: Target, real: RealPositions) -> Any:
    if callable(target):
        return target(output)
    scores = _prediction(output)
    scores = scores[:, None] if scores.ndim == 1 else scores
    has_head = not isinstance(output, Mapping) or "last_hidden_state" not in output or "logits" in output
    if scores.ndim == 3 and has_head and (mask := real(scores.shape[1])) is not None and len(mask) == len(scores):
        scores = scores[list(range(len(mask))), (mask.shape[1] - 1 - mask[:, ::-1].argmax(axis=1)).tolist()]
    if scores.ndim != 2 or (target is not None and not 0 <= target < scores.shape[1]):
        raise InspectionError(
            f"the model's output has shape {tuple(scores.shape)}, so target={target} selects no score per record: "
            "give a class number, or a function from the output to one number per record"
        )
    return scores.max(dim=1).values if target is None else scores[:, target]


def _takes_keywords(module: Any, model_input: Mapping[Any, Any]) -> bool:
    """Return False for a module that takes the whole mapping as its first argument."""
    try:
        parameters = list(inspect.signature(module.forward).parameters.values())
    except ValueError:  # TorchScript
        return True
    if (
        not parameters
        or parameters[0].name in model_input
        or parameters[0].kind is not parameters[0].POSITIONAL_OR_KEYWORD
    ):
        return True
    return any(each.name in model_input for each in parameters) and parameters[0].default is not parameters[0].empty


def _by_name(seen: Mapping[tuple[str, int], Array]) -> dict[str, Array]:
    return {f"{layer}#{call}" if (layer, 2) in seen else layer: values for (layer, call), values in seen.items()}
