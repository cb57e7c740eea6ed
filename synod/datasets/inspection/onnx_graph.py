"""Runs an ONNX graph with its intermediate values exposed or ablated."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import numpy as np

from synod.datasets.inspection.errors import InspectionError, WrongShape
from synod.datasets.inspection.layers import import_library, resolve
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.unit_axes import onnx_unit_axes, untraced_axis

KEEP, FILL, RAW, KEPT = (f"synod.ablation.{name}" for name in ("keep", "fill", "raw", "kept"))
"""Values added to a graph, in which an ablated layer is ``raw * keep + fill``."""

PROVIDERS: Final = ("CPUExecutionProvider",)


class Graph:
    """An ONNX model and the values of its graph to inspect."""

    def __init__(
        self, content: bytes, layers: Iterable[str] | Mapping[str, str], source_name: str, *, units_first: bool | None
    ) -> None:
        self._onnx, self._runtime = import_library("onnx"), import_library("onnxruntime")
        self._units_first = units_first
        self._model = model = self._onnx.load_from_string(content)
        self.layers = resolve(layers, (output for node in model.graph.node for output in node.output), source_name)
        self._axes = onnx_unit_axes(model.graph)
        offered = [output.name for output in model.graph.output]
        self._prediction = "logits" if "logits" in offered else offered[0]
        added = [name for name in dict.fromkeys(self.layers.values()) if name not in offered]
        model.graph.output.extend(self._onnx.ValueInfoProto(name=name) for name in added)
        self._session = self._start(model)
        self._ablations: dict[str, tuple[Any, Array]] = {}

    @property
    def takes_mask(self) -> bool:
        """True if the graph can be told which positions are padding."""
        return any(each.name == "attention_mask" for each in self._session.get_inputs())

    def token_inputs(self, encoded: Mapping[str, Array]) -> dict[str, Array]:
        """Complete token ids and their attention mask to the inputs that the graph declares."""
        ids = encoded["input_ids"]
        known = {**encoded, "token_type_ids": np.zeros_like(ids), "position_ids": np.indices(ids.shape)[1]}
        inputs = self._session.get_inputs()
        if len(inputs) == 1:
            known[inputs[0].name] = ids
        if unknown := [each.name for each in inputs if each.name not in known]:
            raise InspectionError(f"a tokenizer cannot supply the graph's inputs {unknown[:5]}: give encode=")
        return {
            each.name: np.array(known[each.name], np.int32 if "int32" in each.type else np.int64) for each in inputs
        }

    def activations(self, model_input: Any) -> dict[str, Array]:
        """Return the value of each layer, with the units last."""
        outputs = self._session.run(list(self.layers.values()), self._feed(model_input))
        return {
            layer: np.moveaxis(output, self._unit_axis(layer, output), -1)
            for layer, output in zip(self.layers, outputs, strict=True)
        }

    def ablated(self, model_input: Any, layer: str, units: Array, values: Array) -> Array:
        """Return the graph's output while ``units`` of a layer are held at ``values``."""
        feed = self._feed(model_input)
        if layer not in self._ablations:
            (sample,) = self._session.run([self.layers[layer]], feed)
            shape = [1] * sample.ndim
            axis = self._unit_axis(layer, sample)
            shape[axis] = sample.shape[axis]
            self._ablations = {layer: (self._ablating(self.layers[layer], sample.dtype), np.ones(shape, sample.dtype))}
        session, ones = self._ablations[layer]
        keep, fill = ones.copy(), np.zeros_like(ones)
        keep.flat[units], fill.flat[units] = 0, values
        found: Array = session.run([self._prediction], {**feed, KEEP: keep, FILL: fill})[0]
        return found

    def _ablating(self, value: str, dtype: Any) -> Any:
        model, helper = self._onnx.ModelProto(), self._onnx.helper
        model.CopyFrom(self._model)
        index, node = next((index, node) for index, node in enumerate(model.graph.node) if value in node.output)
        node.output[list(node.output).index(value)] = RAW
        model.graph.node.insert(index + 1, helper.make_node("Mul", [RAW, KEEP], [KEPT]))
        model.graph.node.insert(index + 2, helper.make_node("Add", [KEPT, FILL], [value]))
        element = helper.np_dtype_to_tensor_dtype(dtype)
        model.graph.input.extend(helper.make_tensor_value_info(name, element, None) for name in (KEEP, FILL))
        return self._start(model)

    def _start(self, model: Any) -> Any:
        return self._runtime.InferenceSession(model.SerializeToString(), providers=list(PROVIDERS))

    def _feed(self, model_input: Any) -> dict[str, Any]:
        return (
            dict(model_input) if isinstance(model_input, Mapping) else {self._session.get_inputs()[0].name: model_input}
        )

    def _unit_axis(self, layer: str, output: Array) -> int:
        if self._units_first is not None or output.ndim <= 2:
            return 1 if self._units_first else -1
        if (axis := self._axes.get(self.layers[layer])) is None:
            return untraced_axis(layer, output.shape, "units_first=")
        if axis not in {1, -1, output.ndim - 1}:
            raise WrongShape(
                f"layer {layer!r} has the shape {output.shape}: which dimension holds its units? Give units_first="
            )
        return axis
