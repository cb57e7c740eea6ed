"""The `Model` interface for inspection, and adapters for PyTorch, ONNX and scikit-learn. A model is one of:

- a function from records to activations, or to a mapping of layers to activations;
- `torch_model`: a PyTorch module, by the names of its layers;
- `onnx_model`: an ONNX file, by the names of the values in its graph;
- `sklearn_model`: the layers of scikit-learn's multi-layer perceptrons, also at the end of a ``Pipeline``.

A library is imported only when its adapter is called. Adapters move the units to the last dimension: (records, units),
(records, symbols, units) or (records, height, width, units).
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeAlias, get_args

import numpy as np

from synod.datasets.inspection.alignment import require_symbol_positions, token_rows
from synod.datasets.inspection.batching import in_groups
from synod.datasets.inspection.errors import InspectionError, WrongShape
from synod.datasets.inspection.hooks import Behaviour, HookedModule, Target
from synod.datasets.inspection.onnx_graph import Graph
from synod.datasets.inspection.preprocessing import network_input, pipeline_steps
from synod.datasets.inspection.records import Array, Block, Grid, digest, rows_of
from synod.datasets.inspection.tokens import Pool, Tokenizer, Tokens, encode_checked
from synod.datasets.inspection.torch_runner import TorchRunner, digest_weights

Extract: TypeAlias = Callable[[Any], Any]

Ablate: TypeAlias = Callable[[Any, str, Array, Array], Any]
"""Takes records, a layer, unit indices and their values; returns the output with those units held constant."""

BATCH_TOKENS: Final = 2048
"""Padded tokens in one call of a transformer: attention and vocabulary logits for a whole block take gigabytes."""


@dataclass(frozen=True, slots=True)
class Model:
    """A model to inspect.

    Attributes:
        version: identifies exactly these weights. Activations are cached under it, and not at all without it.
        artifact: the model in the metadata store, an input of the inspection.
        tokenizer: what the positions of the output stand for; a `Tokenizer`, or anything that it accepts.
        pool: combines the pieces of each word; see `Tokenizer`.
        ablate: runs the model with some units overwritten, for `verify`.
        tokenizes: ``extract`` builds its input with `Tokenizer.inputs`, and is called in batches of `BATCH_TOKENS`.
        weights: returns a digest of the current weights, which is part of the cache key, so training invalidates it.
        selection: the layers and axes that ``extract`` returns. It is part of the cache key, whatever the version.
        features: the names of the input columns, if known. A data frame with others is refused.
        takes_frames: ``extract`` and ``ablate`` receive the rows of a data frame as a frame, not as an array.
    """

    name: str
    extract: Extract
    version: str | None = None
    artifact: Any = None
    tokenizer: Any = None
    pool: Pool | None = None
    ablate: Ablate | None = None
    tokenizes: bool = False
    behaviour: Behaviour = "activation"
    weights: Callable[[], str] | None = None
    selection: str = ""
    features: tuple[str, ...] = ()
    takes_frames: bool = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "tokenizer", Tokenizer.of(self.tokenizer, self.pool))

    def activations(self, block: Block) -> dict[str, tuple[Array, Grid]]:
        """Return the rows of each layer for a block."""
        parts: dict[str, list[tuple[Array, Grid]]] = {}
        for batch, tokens in self.batches(block):
            output = self.extract(self.inputs(block, batch))
            layers = output if isinstance(output, Mapping) else {"": output}
            if parts and list(parts) != list(map(str, layers)):
                raise WrongShape(f"the model {self.name!r} returned different layers for different records")
            for layer, values in layers.items():
                source_name = f"the model {self.name!r}, layer {layer!r},"
                rows = (
                    rows_of(values, block, source_name)
                    if tokens is None
                    else self.token_rows(values, tokens, source_name)
                )
                parts.setdefault(str(layer), []).append(rows)
            if tokens is None and block.number == 0:
                require_symbol_positions(self.extract, block, layers, self.name)
        found = {}
        for layer, batches in parts.items():
            values = batches[0][0] if len(batches) == 1 else np.concatenate([each for each, _ in batches])
            if not np.isfinite(values).all():
                raise InspectionError(
                    f"the model {self.name!r} returned activations that are not finite in layer {layer!r}"
                )
            found[layer] = _compact(values), batches[0][1]
        return found

    def inputs(self, block: Block, batch: slice) -> Any:
        """Return the records of one call."""
        if self.takes_frames and block.frame is not None:
            return getattr(block.frame, "iloc", block.frame)[block.places[batch]]
        return block.records[batch]

    def batches(self, block: Block) -> Iterator[tuple[slice, list[Tokens] | None]]:
        """Split a block into the model's calls, each with its tokens if there is a tokenizer."""
        if self.tokenizer is None:
            yield slice(None), None
            return
        tokens = self.tokenizer(block.records)
        start, width = 0, 0
        for index, each in enumerate(tokens):
            width = max(width, each.count)
            if self.tokenizes and index > start and (index + 1 - start) * width > BATCH_TOKENS:
                yield slice(start, index), tokens[start:index]
                start, width = index, each.count
        yield slice(start, None), tokens[start:]

    def token_rows(self, values: Any, tokens: Sequence[Tokens], source_name: str) -> tuple[Array, Grid]:
        """Turn the output for a batch into one row per token or word."""
        left_padded = self.tokenizer.padding_side == "left" and not self.tokenizes
        return token_rows(values, tokens, source_name, pool=self.tokenizer.pool, left_padded=left_padded)


def _compact(rows: Array) -> Array:
    """Convert to single precision, unless a unit's range or variation would be lost in it."""
    if rows.dtype == np.float64 and rows.size:
        low, high = rows.min(axis=0), rows.max(axis=0)
        size = np.maximum(-low, high)
        if (size > 1e30).any() or ((high > low) & ((size < 1e-30) | (high - low < 1e-3 * size))).any():
            return np.ascontiguousarray(rows)
    return np.ascontiguousarray(rows, np.float32)


def as_models(models: Any) -> list[Model]:
    """Normalize a model or function, or a sequence or name mapping of them, to a list of models."""
    if isinstance(models, Mapping):
        given = [_as_model(model, str(name)) for name, model in models.items()]
    elif isinstance(models, Sequence):
        given = [_as_model(model, None) for model in models]
    else:
        given = [_as_model(models, None)]
    names = [model.name for model in given]
    if not given or len(set(names)) < len(names):
        raise InspectionError(f"give at least one model, each with a unique name; got {names}")
    return given


def _as_model(model: Any, name: str | None) -> Model:
    if isinstance(model, Model):
        return model if name is None else dataclasses.replace(model, name=name)
    if hasattr(model, "named_modules"):
        raise InspectionError("this is a PyTorch module: name its layers with torch_model(module, [...])")
    if not callable(model):
        raise InspectionError(
            f"{type(model).__name__} is not a model: pass a function from records to activations, or use "
            "torch_model, onnx_model or sklearn_model"
        )
    return Model(name or getattr(model, "__name__", type(model).__name__), model)


def torch_model(
    module: Any,
    layers: Iterable[str] | Mapping[str, str],
    *,
    encode: Callable[[Any], Any] | None = None,
    tokenizer: Any = None,
    pool: Pool | None = None,
    behaviour: Behaviour = "activation",
    target: Target = None,
    version: str | None = None,
    name: str | None = None,
    artifact: Any = None,
    unit_axis: int | Mapping[str, int] | None = None,
) -> Model:
    """Wrap a PyTorch module for inspection.

    Args:
        module: The module.
        layers: Names from ``module.named_modules()``, or a mapping of display names to them. A layer that runs several
            times is reported per call: ``relu#1``.
        encode: Builds the module's input from a block's records. A tuple is passed as positional arguments, a mapping
            as keyword arguments. By default the tokenizer builds the input, or an array is converted to a tensor.
        tokenizer: See `Tokenizer`.
        pool: See `Tokenizer`.
        behaviour: The quantity to score: the ``activation``, the ``gradient`` of the target with respect to it, the
            gradient's magnitude (``saliency``), or ``gradient x activation``.
        target: What to differentiate: a class index, or a function from the module's output to one number per record.
            Defaults to the score of the predicted class; if there is one per token, at the last real token.
        version: The cache key for ``encode`` and ``target``, beside the weights. Computed unless one is a function.
        name: The name used in findings. Defaults to the module's class name.
        artifact: See `Model`.
        unit_axis: The dimension that holds the units, for all layers or by layer. By default it is traced from the
            convolutions and linear layers before them.
    """
    if behaviour not in get_args(Behaviour):
        raise InspectionError(f"behaviour must be one of {get_args(Behaviour)}, not {behaviour!r}")
    if behaviour == "activation" and target is not None:
        raise InspectionError("target= only applies to gradients: also pass behaviour='gradient'")
    hooked, tokens = HookedModule(module, layers, unit_axis), Tokenizer.of(tokenizer, pool)
    runner = TorchRunner(module, hooked, encode, tokens)
    weights = functools.partial(digest_weights, module)
    state = hashlib.sha256(f"{weights()} {unit_axis}".encode())
    computed_version = _version(state, hooked.layers, target if callable(target) else encode, target)
    return Model(
        name or type(module).__name__,
        runner.activations if behaviour == "activation" else functools.partial(runner.gradients, behaviour, target),
        version or computed_version,
        artifact,
        tokenizer=tokens,
        ablate=runner.ablated,
        tokenizes=tokens is not None and encode is None,
        behaviour=behaviour,
        weights=weights,
        selection=f"{hooked.layers} {unit_axis} {None if callable(target) else target}",
    )


def onnx_model(
    path: str | os.PathLike[str],
    layers: Iterable[str] | Mapping[str, str],
    *,
    encode: Callable[[Any], Any] | None = None,
    tokenizer: Any = None,
    pool: Pool | None = None,
    units_first: bool | None = None,
    version: str | None = None,
    name: str | None = None,
    artifact: Any = None,
) -> Model:
    """Wrap an ONNX file for inspection.

    Args:
        path: The ONNX file.
        layers: Names of values in the graph, or a mapping of display names to them.
        encode: Builds the graph's inputs from a block's records: a mapping by name, or an array for its only input.
        tokenizer: See `Tokenizer`.
        pool: See `Tokenizer`.
        units_first: Whether the units are the second dimension or the last. By default it is traced through the graph.
        version: See `torch_model`.
        name: The name used in findings. Defaults to the file's stem.
        artifact: See `Model`.
    """
    content = Path(path).read_bytes()
    graph, tokens = Graph(content, layers, os.fspath(path), units_first=units_first), Tokenizer.of(tokenizer, pool)

    def inputs(records: Any) -> Any:
        if encode is not None:
            return encode_checked(encode, tokens, records)
        return np.asarray(records) if tokens is None else graph.token_inputs(tokens.inputs(records))

    def unless_masked(run: Callable[[Any], dict[str, Array]], records: Any) -> dict[str, Array]:
        if encode is None and tokens is not None and not graph.takes_mask:
            return in_groups(lambda some: run(inputs(some)), records, [each.count for each in tokens(records)])
        return run(inputs(records))

    return Model(
        name or Path(path).stem,
        functools.partial(unless_masked, graph.activations),
        version or _version(hashlib.sha256(content), graph.layers, encode, units_first),
        artifact,
        tokenizer=tokens,
        ablate=lambda records, *ablation: unless_masked(lambda given: {"": graph.ablated(given, *ablation)}, records)[
            ""
        ],
        tokenizes=tokens is not None and encode is None,
        weights=hashlib.sha256(content).hexdigest,
        selection=f"{graph.layers} {units_first}",
    )


ACTIVATIONS: dict[str, Callable[[Array], Array]] = {
    "identity": lambda values: values,
    "relu": lambda values: np.maximum(values, 0),
    "tanh": np.tanh,
    "logistic": lambda values: 0.5 * (np.tanh(0.5 * values) + 1),
}
"""The activation functions of scikit-learn's networks."""


def sklearn_model(
    network: Any,
    *,
    encode: Callable[[Any], Any] | None = None,
    version: str | None = None,
    name: str | None = None,
    artifact: Any = None,
) -> Model:
    """Wrap a fitted ``MLPClassifier`` or ``MLPRegressor``. Its layers are ``hidden 1``, ``hidden 2`` and so on.

    Args:
        network: The fitted estimator, or a ``Pipeline`` that ends with it.
        encode: Builds the input of ``network``, dense or sparse, from a block's records.
        version: See `torch_model`. The activations of a pipeline are cached only with it.
        name: The name used in findings. Defaults to the estimator's class name.
        artifact: See `Model`.
    """
    *transformers, network = pipeline_steps(network) or [network]
    if not hasattr(network, "coefs_"):
        raise InspectionError(f"{type(network).__name__} has no layers: pass a fitted multi-layer perceptron")

    def weights() -> str:
        arrays = (*network.coefs_, *network.intercepts_)
        return digest([network.activation, *map(digest, arrays)])

    def forward(records: Any, ablation: tuple[str, Array, Array] | None = None) -> dict[str, Array]:
        values = network_input(records, encode, transformers, len(network.coefs_[0]))
        found = {}
        for number, (matrix, offset) in enumerate(zip(network.coefs_[:-1], network.intercepts_[:-1], strict=True), 1):
            found[f"hidden {number}"] = values = ACTIVATIONS[network.activation](values @ matrix + offset)
            if ablation is not None and ablation[0] == f"hidden {number}":
                values[:, ablation[1]] = ablation[2]
        return found

    def ablate(records: Any, layer: str, units: Array, values: Array) -> Any:
        *_, last = forward(records, (layer, units, values)).values()
        return last @ network.coefs_[-1] + network.intercepts_[-1]

    version = version or _version(hashlib.sha256(weights().encode()), {}, transformers or encode)
    features = tuple(getattr(network, "feature_names_in_", ())) if encode is None and not transformers else ()
    name = name or type(network).__name__
    return Model(name, forward, version, artifact, ablate=ablate, weights=weights, features=features, takes_frames=True)


def _version(state: Any, layers: Mapping[str, str], function: Any, option: Any = None) -> str | None:
    """The cache key of activations; None if they depend on a function of the user's, whose version is unknown."""
    if function is not None:
        return None
    names = [layer if layer == name else (layer, name) for layer, name in layers.items()]
    state.update(repr((names, option)).encode())
    return str(state.hexdigest())
