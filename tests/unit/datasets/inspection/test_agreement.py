"""Scores agree with a direct computation on one unpadded record at a time, on tiny and on pretrained models."""

import numpy as np
import pytest

from synod.datasets.inspection import InspectionError, annotated, huggingface_model, inspect, masks, torch_model

torch, transformers, tokenizers, timm = (
    pytest.importorskip(name, reason=f"needs {name}") for name in ("torch", "transformers", "tokenizers", "timm")
)
pytestmark = [pytest.mark.pytorch, pytest.mark.timeout(1800)]

RNG = np.random.default_rng(0)
WORDS = ["the", "cat", "sat", "on", "1987", "unbelievably", "mat", "Zürich", "42"]
SENTENCES = [RNG.choice(WORDS, RNG.integers(2, 7)).tolist() for _ in range(12)]
IS_NUMBER = annotated({"number": [[word.isdigit() for word in words] for words in SENTENCES]})


def pretrained(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


def correlations(rows, labels):
    rows, labels = (np.array(each, float) - np.mean(each, axis=0, dtype=float) for each in (rows, labels))
    with np.errstate(invalid="ignore"):
        return labels @ rows / np.linalg.norm(rows, axis=0) / np.linalg.norm(labels)


def assert_scores(findings, rows, labels):
    found, expected = findings.sheet("correlation").score[:, 0], correlations(rows, labels)
    varies = np.std(rows, axis=0) > 1e-4 * np.abs(rows).max()
    assert found.shape == expected.shape
    assert varies.mean() > 0.3
    np.testing.assert_allclose(found[varies], expected[varies], atol=1e-3)


@pytest.fixture(scope="module")
def tiny(tmp_path_factory):
    """Directories with a causal and a masked language model, and a byte-level tokenizer such as GPT-2's."""
    backend = tokenizers.Tokenizer(tokenizers.models.BPE())
    backend.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    alphabet = tokenizers.pre_tokenizers.ByteLevel.alphabet()
    trainer = tokenizers.trainers.BpeTrainer(vocab_size=280, initial_alphabet=alphabet, show_progress=False)
    backend.train_from_iterator(map(" ".join, SENTENCES), trainer)
    sizes = {"vocab_size": 280, "hidden_size": 16, "num_hidden_layers": 3, "num_attention_heads": 2}
    torch.manual_seed(0)
    modules = {
        "causal": transformers.GPT2LMHeadModel(transformers.GPT2Config(**sizes, bos_token_id=0, eos_token_id=0)),
        "masked": transformers.BertForMaskedLM(transformers.BertConfig(**sizes, intermediate_size=32)),
    }
    directories = {name: tmp_path_factory.mktemp(name) for name in modules}
    for name, module in modules.items():
        module.save_pretrained(directories[name])
        transformers.PreTrainedTokenizerFast(tokenizer_object=backend).save_pretrained(directories[name])
    return directories


@pytest.mark.parametrize("behaviour", ["activation", "saliency"])
@pytest.mark.parametrize(
    "name", ["causal", "masked", pretrained("distilbert/distilgpt2"), pretrained("distilbert/distilbert-base-uncased")]
)
def test_language_models_on_lists_of_words(tiny, name, behaviour):
    name = tiny.get(name, name)
    tokenizer, config = transformers.AutoTokenizer.from_pretrained(name), transformers.AutoConfig.from_pretrained(name)
    module = getattr(transformers, config.architectures[0]).from_pretrained(name)
    rows, labels = [], []
    for words in SENTENCES:
        text = " ".join(words)
        encoded = tokenizer(text, return_offsets_mapping=True, return_special_tokens_mask=True)
        output = module(torch.tensor([encoded.input_ids]), output_hidden_states=True)
        states = output.hidden_states[1]
        if behaviour == "saliency":
            states = torch.autograd.grad(output.logits[0, -1].max(), states)[0].abs()
        for state, (_, end), special in zip(
            states[0], encoded.offset_mapping, encoded.special_tokens_mask, strict=True
        ):
            if not special:
                rows.append(state.tolist())
                labels.append(words[text[:end].count(" ")].isdigit())
    model = huggingface_model(name, 0, behaviour=behaviour)
    for size in (2, 12):
        assert_scores(
            inspect(model, SENTENCES, IS_NUMBER, "correlation", block_records=size, early=False), rows, labels
        )


def test_a_target_of_ones_own_is_not_taken_at_the_padding(tiny):
    tokenizer, texts = transformers.AutoTokenizer.from_pretrained(tiny["causal"]), list(map(" ".join, SENTENCES))
    module = transformers.AutoModelForCausalLM.from_pretrained(tiny["causal"])
    tokenizer.pad_token = "!"

    def gradients(target, **padding):
        encode = (lambda block: tokenizer(block, return_tensors="pt", **padding)) if padding else None
        model = torch_model(
            module, "transformer.h.0", encode=encode, tokenizer=tokenizer, behaviour="gradient", target=target
        )
        return model.extract(texts)["transformer.h.0"]

    expected = gradients(7)
    for target in (lambda out: out.logits[:, -1, 7], lambda out: out.logits[:, -1, 7].mean()):
        np.testing.assert_allclose(gradients(target), expected, atol=1e-5)
        np.testing.assert_allclose(gradients(target, padding=True), expected, atol=1e-5)
        with pytest.raises(InspectionError, match="at the padding"):
            gradients(target, padding="max_length", max_length=60)
    padded = gradients(7, padding="max_length", max_length=60)
    np.testing.assert_allclose(padded[:, : expected.shape[1]], expected, atol=1e-5)


def from_hub(name):
    return lambda: transformers.AutoModel.from_pretrained(name)


VIT = {"hidden_size": 16, "num_hidden_layers": 2, "num_attention_heads": 2, "image_size": 32, "patch_size": 8}
SMALL = {"img_size": 32, "embed_dim": 8, "depths": (2, 2), "num_heads": (1, 2), "window_size": 4}

VISION = {
    "resnet": lambda: timm.create_model("resnet10t", channels=(8, 8, 16, 16)),
    "vit": lambda: transformers.ViTModel(transformers.ViTConfig(**VIT, intermediate_size=32)),
    "registers": lambda: transformers.Dinov2WithRegistersModel(transformers.Dinov2WithRegistersConfig(**VIT)),
    "swin": lambda: timm.create_model("swin_tiny_patch4_window7_224", **SMALL),
    "convnext": lambda: timm.create_model("convnext_tiny", dims=(8, 8, 8, 8), depths=(1, 1, 1, 1)),
    "resnet18": lambda: timm.create_model("hf-hub:timm/resnet18.a1_in1k", pretrained=True),
    "vit-base": from_hub("google/vit-base-patch16-224"),
    "dinov2": from_hub("facebook/dinov2-small"),
}


# In the tiny Swin and ConvNeXt, the channels are as many as the rows, so that a shape cannot tell them apart.
@pytest.mark.parametrize(
    ("name", "layer", "axis", "prefix"),
    [
        ("resnet", "layer1", 1, 0),
        ("vit", "layernorm", -1, 1),
        ("registers", "layernorm", -1, 5),
        ("swin", "layers.0.blocks.1", -1, 0),
        ("swin", "layers.1", -1, 0),
        ("convnext", "stages.0.blocks.0.mlp.act", -1, 0),
        ("convnext", "stages.0.blocks.0.norm", -1, 0),
        ("convnext", "stages.0.blocks.0", 1, 0),
        ("convnext", "stem.1", 1, 0),
        pretrained("resnet18", "layer3", 1, 0),
        pretrained("vit-base", "layernorm", -1, 1),
        pretrained("dinov2", "layernorm", -1, 1),
    ],
)
def test_image_models(request, name, layer, axis, prefix):
    torch.manual_seed(0)
    module, side = VISION[name]().eval(), 224 if request.node.get_closest_marker("slow") else 32
    images = np.random.default_rng(0).normal(size=(4, 3, side, side)).astype("f")
    mask = np.zeros((4, side, side), bool)
    mask[::2, : side // 2, side // 2 :] = True
    images += 2 * mask[:, None]
    outputs = []
    hook = module.get_submodule(layer).register_forward_hook(lambda *call: outputs.append(call[2][0].clone()))
    with torch.no_grad():
        for image in images:
            module(torch.tensor(image[None]))
    hook.remove()
    cells = np.array([each.movedim(0 if axis == 1 else -1, -1).flatten(0, -2).numpy() for each in outputs])
    model, units = torch_model(module, layer), cells.shape[-1]
    whole = inspect(model, images, annotated({"marked": mask.any(axis=(1, 2))}), "correlation")
    assert_scores(whole, cells.reshape(-1, units), np.repeat([1, 0, 1, 0], cells.shape[1]))
    step = side // round((cells.shape[1] - prefix) ** 0.5)
    by_place = inspect(model, images, masks({"mark": mask}), "correlation")
    assert_scores(by_place, cells[:, prefix:].reshape(-1, units), mask[:, step // 2 :: step, step // 2 :: step].ravel())
