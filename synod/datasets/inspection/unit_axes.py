"""Finds the dimension of a layer's output that holds its units, by following it through the model's operations.

A shape does not show it: (records, 56, 56, 96) may have 56 channels or 96. A convolution produces units in dimension 1,
and a linear layer in the last. Other operations keep that dimension, or move it.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from synod.datasets.inspection.errors import WrongShape

_CHANNELS_FIRST: Final = re.compile(r"_?(conv(_transpose)?[123]d|convolution)")
_UNITS_LAST: Final = re.compile(
    r"linear|bilinear|addmm|embedding|lstm|gru|rnn_(tanh|relu)|multi_head_attention_forward"
)
_TAKES_CHANNELS_FIRST: Final = re.compile(
    r"(batch|group|instance)_norm|\w*pool[123]d\w*|interpolate|pixel_(un)?shuffle"
)
_TAKES_UNITS_LAST: Final = re.compile(r"(layer|rms)_norm|(__)?r?matmul(__)?|bmm")
_MARK: Final = "_synod_unit_axis"

_ONNX_CHANNELS_FIRST: Final = re.compile(r"\w*Conv\w*")
_ONNX_UNITS_LAST: Final = re.compile(r"\w*MatMul\w*|Gemm|LSTM|GRU|RNN|\w*Attention")
_ONNX_TAKES_CHANNELS_FIRST: Final = re.compile(r"(Batch|Group|Instance)Normalization|\w*Pool")


class Units(NamedTuple):
    """Where a tensor has its units."""

    axis: int | None
    """None if an operation has mixed them with another dimension."""
    age: int
    """The number of the operation that produced them. In a sum the oldest count, which is the residual stream."""


def units_of(tensor: Any) -> Units | None:
    """Return what `tracing` found out about a tensor; None if no layer with units has contributed to it."""
    return getattr(tensor, _MARK, None)


def tracing(torch: Any) -> Any:
    """Return a context in which each result of a PyTorch function is marked with its `Units`."""
    ages = itertools.count()

    def call(_mode: Any, function: Callable[..., Any], _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = function(*args, **(kwargs or {}))
        inputs = list(_tensors(torch, (args, tuple((kwargs or {}).values()))))
        for output in _tensors(torch, result):
            if (found := _follow(getattr(function, "__name__", ""), inputs, output, next(ages))) is not None:
                setattr(output, _MARK, found)
        return result

    return type("UnitTracer", (torch.overrides.TorchFunctionMode,), {"__torch_function__": call})()


def _tensors(torch: Any, value: Any) -> Iterator[Any]:
    if isinstance(value, torch.Tensor):
        if value.layout == torch.strided and not value.is_nested and value.is_floating_point() and value.ndim > 1:
            yield value
    elif isinstance(value, tuple | list):
        for each in value:
            yield from _tensors(torch, each)


def _follow(name: str, inputs: list[Any], output: Any, age: int) -> Units | None:
    if _CHANNELS_FIRST.fullmatch(name):
        return Units(1, age)
    if _UNITS_LAST.fullmatch(name) or ("matmul" in name and inputs and inputs[-1].ndim == 2):
        return Units(output.ndim - 1, age)
    marked = [(units, each) for each in inputs if (units := units_of(each)) is not None]
    for units, source in sorted(marked, key=lambda pair: pair[0].age):
        if units.axis is not None and (axis := _moved(units.axis, source, output)) is not None:
            return Units(axis, units.age)
    if _TAKES_CHANNELS_FIRST.fullmatch(name):
        return Units(1, age)
    if _TAKES_UNITS_LAST.fullmatch(name):
        return Units(output.ndim - 1, age)
    return Units(None, age) if marked else None


def _moved(axis: int, source: Any, output: Any) -> int | None:
    """Return the dimension of ``output`` that was ``axis`` of ``source``."""
    if axis >= source.ndim:
        return None
    fitting = [each for each in range(output.ndim) if output.shape[each] == source.shape[axis]]
    if output._is_view() and _base(output) is _base(source):
        # In a view, such as a transposition, a dimension keeps its stride. One of size 1 has none.
        same = [each for each in fitting if output.stride(each) == source.stride(axis)]
        if same and source.shape[axis] > 1:
            return same[0]
    others = [each for each in range(source.ndim) if each != axis]
    if output.ndim == source.ndim and (axis in fitting or all(source.shape[n] == output.shape[n] for n in others)):
        return axis
    from_end = axis - source.ndim + output.ndim
    if axis == source.ndim - 1 and from_end in fitting:
        return int(from_end)
    return axis if axis in fitting else fitting[0] if len(fitting) == 1 else None


def _base(tensor: Any) -> Any:
    return tensor if tensor._base is None else tensor._base


def onnx_unit_axes(graph: Any) -> Mapping[str, int]:
    """Return the unit axis of those values of an ONNX graph that have one; -1 is the last."""
    weights = {each.name for each in graph.initializer}
    found: dict[str, Units] = {}
    for age, node in enumerate(graph.node):
        kind = node.op_type
        units = min((found[name] for name in node.input if name in found), key=lambda each: each.age, default=None)
        if kind in {"Shape", "Size"}:
            continue
        if _ONNX_CHANNELS_FIRST.fullmatch(kind) or (units is None and _ONNX_TAKES_CHANNELS_FIRST.fullmatch(kind)):
            units = Units(1, age)
        elif (
            _ONNX_UNITS_LAST.fullmatch(kind)
            or (kind == "Gather" and node.input[0] in weights)
            or (units is None and kind == "LayerNormalization")
        ):
            units = Units(-1, age)
        elif units is not None and units.axis is not None and kind == "Transpose":
            order = next((list(each.ints) for each in node.attribute if each.name == "perm"), [])
            axis = order.index(units.axis % len(order)) if order else None
            units = Units(-1 if axis == len(order) - 1 else axis, units.age)
        if units is not None:
            found.update(dict.fromkeys(node.output, units))
    return {name: units.axis for name, units in found.items() if units.axis is not None}


def untraced_axis(layer: str, shape: tuple[int, ...], option: str) -> int:
    """Return the unit axis of a layer that follows no layer with weights. Raises `WrongShape` if several could be."""
    if sum(size > 1 for size in shape[1:]) > 1:
        raise WrongShape(f"layer {layer!r} has the shape {shape}: say which dimension holds its units, with {option}")
    return 1 if len(shape) == 4 else len(shape) - 1
