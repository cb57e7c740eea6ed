"""Loads text models and their tokenizers from the Hugging Face Hub. Code in a repository is never run."""

from __future__ import annotations

import importlib.util
import json
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal

from replica.extras import install_packages_command
from synod.datasets.inspection.errors import InspectionError, UnknownLayer
from synod.datasets.inspection.hooks import Behaviour, Target
from synod.datasets.inspection.layers import import_library
from synod.datasets.inspection.models import Model, onnx_model, torch_model
from synod.datasets.inspection.tokens import Overlap, Pool, Tokenizer, require_offsets

TORCH_FILES: Final = ("model.safetensors", "model.safetensors.index.json", "pytorch_model.bin")
ONNX_FILES: Final = ("onnx/model.onnx", "model.onnx")

_BLOCK: Final = re.compile(r"/(?:layer|layers|h|block|blocks)\.(\d+)/")
"""How PyTorch's exporter names the nodes of a transformer block."""


def huggingface_model(
    name: str | os.PathLike[str],
    layers: int | str | Iterable[int | str] = -1,
    *,
    backend: Literal["torch", "onnx"] | None = None,
    revision: str | None = None,
    pool: Pool | None = None,
    overlap: Overlap = "any",
    max_tokens: int | None = None,
    behaviour: Behaviour = "activation",
    target: Target = None,
    artifact: Any = None,
    unit_axis: int | None = None,
) -> Model:
    """Load a text model from the Hub, or from a directory with the same layout.

    Args:
        name: The repository or directory.
        layers: Transformer blocks by number (from 0; -1 is the last), reported as ``layer 0`` and so on; or names of
            PyTorch modules or ONNX values. For an encoder-decoder model, the encoder is inspected.
        backend: Defaults to PyTorch if it is installed and the repository has weights for it, otherwise ONNX.
        revision: The repository's branch, tag or commit.
        pool: See `Tokenizer`.
        overlap: See `Tokenizer`.
        max_tokens: See `Tokenizer`.
        behaviour: See `torch_model`. Gradients require PyTorch.
        target: See `torch_model`.
        artifact: See `Model`.
        unit_axis: See `torch_model`.
    """
    if backend not in {None, "torch", "onnx"}:
        raise InspectionError(f"backend must be 'torch' or 'onnx', not {backend!r}")
    repository = _Repository(os.fspath(name), revision)
    wanted = [layers] if isinstance(layers, int | str) else list(layers)
    config = repository.json("config.json")
    if not config:
        raise InspectionError(f"{repository.name} has no config.json: check the name, the revision and the network")
    limits = (repository.json("tokenizer_config.json").get("model_max_length"), config.get("max_position_embeddings"))
    limit = min((int(each) for each in (*limits, config.get("n_positions")) if each), default=None)
    options: dict[str, Any] = {"pool": pool, "overlap": overlap, "max_tokens": max_tokens, "limit": limit}
    if backend is None:
        installed = all(importlib.util.find_spec(each) for each in ("torch", "transformers"))
        needed = behaviour != "activation"
        backend = "torch" if needed or (installed and repository.first(TORCH_FILES)) else "onnx"
    if backend == "torch":
        module, source = _load_torch(repository)
        return torch_model(
            module,
            _resolve_blocks(wanted, _torch_blocks(module), repository.name),
            tokenizer=Tokenizer(source, **options),
            behaviour=behaviour,
            target=target,
            name=repository.name,
            artifact=artifact,
            unit_axis=unit_axis,
        )
    if behaviour != "activation":
        raise InspectionError("ONNX Runtime computes no gradients: use backend='torch'")
    path, vocabulary = repository.first(ONNX_FILES), repository.first(["tokenizer.json"])
    if path is None or vocabulary is None:
        raise InspectionError(
            f"{repository.name} has no onnx/model.onnx with a tokenizer.json; "
            f"for a PyTorch model: {install_packages_command(['torch', 'transformers'])}"
        )
    source = import_library("tokenizers").Tokenizer.from_file(str(vocabulary))
    require_offsets(source)
    # The file may carry a truncation from training, which would drop the ends of texts silently.
    source.no_truncation()
    named = _resolve_blocks(wanted, _onnx_blocks(path), repository.name)
    tokenizer, units_first = Tokenizer(source, **options), None if unit_axis is None else unit_axis == 1
    return onnx_model(
        path, named, tokenizer=tokenizer, units_first=units_first, name=repository.name, artifact=artifact
    )


@dataclass(frozen=True, slots=True)
class _Repository:
    """A repository of the Hub, or a local directory."""

    name: str
    revision: str | None

    def first(self, files: Iterable[str]) -> Path | None:
        """Return the local path of the first of these files that exists, downloading it if necessary."""
        if Path(self.name).is_dir():
            return next((path for file in files if (path := Path(self.name, file)).is_file()), None)
        hub, errors = import_library("huggingface_hub"), import_library("huggingface_hub.errors")
        for file in files:
            try:
                return Path(hub.hf_hub_download(self.name, file, revision=self.revision))
            except errors.EntryNotFoundError:
                continue
            except (OSError, ValueError) as error:
                raise InspectionError(f"cannot download {file} of {self.name}: {error}") from error
        return None

    def json(self, file: str) -> Mapping[str, Any]:
        """Return the content of a JSON file, or nothing if there is no such file."""
        path = self.first([file])
        return {} if path is None else dict(json.loads(path.read_bytes()))


def _load_torch(repository: _Repository) -> tuple[Any, Any]:
    import_library("torch", "PyTorch")
    transformers = import_library("transformers")
    options = {"revision": repository.revision, "trust_remote_code": False}
    try:
        config = transformers.AutoConfig.from_pretrained(repository.name, **options)
        # The published architecture includes the head, whose scores gradients and ablations refer to.
        architecture = getattr(transformers, (config.architectures or [""])[0], transformers.AutoModel)
        module = architecture.from_pretrained(repository.name, **options)
        tokenizer = transformers.AutoTokenizer.from_pretrained(repository.name, **options)
    except (OSError, ValueError) as error:
        raise InspectionError(f"cannot load {repository.name} with PyTorch: {error}") from error
    return module.get_encoder() if config.is_encoder_decoder else module, tokenizer


def _torch_blocks(module: Any) -> list[str]:
    count = getattr(module.config, "num_hidden_layers", None)
    for name, inner in module.named_modules():
        if type(inner).__name__ == "ModuleList" and len(inner) == count:
            return [f"{name}.{number}" for number in range(len(inner))]
    return []


def _onnx_blocks(path: Path) -> list[str]:
    nodes = import_library("onnx").load(path, load_external_data=False).graph.node
    # Nodes are in execution order, so the last node of a block computes its output.
    last = {int(match[1]): node.output[0] for node in nodes if (match := _BLOCK.search(node.name))}
    return [last[number] for number in sorted(last)]


def _resolve_blocks(wanted: list[int | str], blocks: list[str], source_name: str) -> dict[str, str]:
    found = {}
    for layer in wanted:
        if isinstance(layer, str):
            found[layer] = layer
        elif -len(blocks) <= layer < len(blocks):
            found[f"layer {layer % len(blocks)}"] = blocks[layer]
        else:
            raise UnknownLayer(
                f"{source_name} has {len(blocks)} numbered transformer blocks, and no block {layer}; a name also works",
                blocks,
            )
    return found
