"""Real transformers, loaded by name, score as a direct computation with their own libraries does."""

import re

import numpy as np
import pytest

from synod.datasets.inspection import (
    InspectionError,
    UnknownLayer,
    WrongShape,
    annotated,
    huggingface_model,
    inspect,
    onnx_model,
    patterns,
    torch_model,
)

from .tutorial_support import GUIDE

hub = pytest.importorskip("huggingface_hub", reason="needs the extra: huggingface")
pytestmark = [pytest.mark.pytorch, pytest.mark.slow, pytest.mark.timeout(900)]

MINILM = "Xenova/all-MiniLM-L6-v2"
DRAW = np.random.default_rng(0)
WORDS = [
    "the",
    "Oslo",
    "Zürich",
    "paid",
    "unbelievably",
    "for",
    "1987",
    "42",
    "31415926",
    "trains,",
    "B2B",
    "🙂",
    "東京",
]
TEXTS = [" ".join(DRAW.choice(WORDS, DRAW.integers(2, 9))) for _ in range(120)]
EXPRESSIONS = {"number": r"\d+", "capitalised": r"\b[A-Z]\w+"}


def download(name, file):
    try:
        return hub.hf_hub_download(name, file)
    except OSError as error:
        pytest.skip(f"cannot download {name}: {error}")


def labels(text, start, end):
    return [
        any(match.start() < end and start < match.end() for match in re.finditer(expression, text))
        for expression in EXPRESSIONS.values()
    ]


def correlations(rows, given):
    return np.corrcoef(np.array(rows, float).T, np.array(given, float).T)[: len(rows[0]), len(rows[0]) :]


def test_the_example_of_the_manual_scores_as_numpy_does():
    onnx, runtime, tokenizers = (pytest.importorskip(name) for name in ("onnx", "onnxruntime", "tokenizers"))
    graph = onnx.load(download(MINILM, "onnx/model.onnx"))
    example, verification = re.findall(r"```python\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    names = {"texts": TEXTS}
    exec(example, names)

    outputs = [f"/encoder/layer.{number}/output/LayerNorm/Add_1_output_0" for number in (0, 3)]
    graph.graph.output.extend(onnx.ValueInfoProto(name=name) for name in outputs)
    session = runtime.InferenceSession(graph.SerializeToString())
    tokenizer = tokenizers.Tokenizer.from_file(download(MINILM, "tokenizer.json"))
    tokenizer.no_padding()
    rows, given = [], []
    for text in TEXTS:
        encoding = tokenizer.encode(text)
        ids = np.array([encoding.ids])
        feed = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        rows.extend(np.hstack([each[0, 1:-1] for each in session.run(outputs, feed)]))
        given.extend(labels(text, *span) for span in encoding.offsets[1:-1])
    found = np.vstack([names["findings"].sheet("correlation", layer=f"layer {number}").score for number in (0, 3)])
    np.testing.assert_allclose(found, correlations(rows, given), atol=1e-5)

    names["texts"] = TEXTS[:16]
    exec(verification, names)
    assert names["result"].verified


def test_what_does_not_fit_minilm_is_refused_briefly():
    path = download(MINILM, "onnx/model.onnx")
    with pytest.raises(UnknownLayer, match="last_hidden_state") as caught:
        onnx_model(path, ["last_hidden"])
    assert len(str(caught.value)) < 1000 < len("".join(caught.value.available))
    with pytest.raises(UnknownLayer, match="6 numbered transformer blocks"):
        huggingface_model(MINILM, 6)
    with pytest.raises(InspectionError, match="no gradients"):
        huggingface_model(MINILM, backend="onnx", behaviour="gradient")
    long = ["a 1 " * 300] * 2
    with pytest.raises(WrongShape, match="602 tokens and the model takes 512"):
        inspect(huggingface_model(MINILM), long, patterns(EXPRESSIONS))
    assert inspect(huggingface_model(MINILM, max_tokens=16), long, patterns(EXPRESSIONS), "correlation").records == 2


@pytest.mark.parametrize(
    "name", ["sentence-transformers/all-MiniLM-L6-v2", "distilbert/distilgpt2", "google-t5/t5-small"]
)
def test_a_pytorch_model_by_name_scores_as_its_hidden_states_do(name):
    torch, transformers = (pytest.importorskip(each, reason=f"needs {each}") for each in ("torch", "transformers"))
    download(name, "config.json")
    tokenizer, module = transformers.AutoTokenizer.from_pretrained(name), transformers.AutoModel.from_pretrained(name)
    module = module.get_encoder() if module.config.is_encoder_decoder else module
    rows, given = [], []
    for text in TEXTS[:40]:
        encoded = tokenizer(text, return_offsets_mapping=True, return_special_tokens_mask=True)
        with torch.no_grad():
            states = module(torch.tensor([encoded.input_ids]), output_hidden_states=True).hidden_states[2][0].numpy()
        for state, span, special in zip(states, encoded.offset_mapping, encoded.special_tokens_mask, strict=True):
            if not special and span[0] < span[1]:
                rows.append(state)
                given.append(labels(text, *span))
    findings = inspect(huggingface_model(name, 1), TEXTS[:40], patterns(EXPRESSIONS), "correlation")
    np.testing.assert_allclose(findings.sheet("correlation").score, correlations(rows, given), atol=1e-4)


def test_a_padded_transformer_needs_its_tokenizer():
    transformers = pytest.importorskip("transformers", reason="needs transformers")
    name, layer = "sentence-transformers/all-MiniLM-L6-v2", "encoder.layer.1"
    download(name, "config.json")
    tokenizer, module = transformers.AutoTokenizer.from_pretrained(name), transformers.AutoModel.from_pretrained(name)
    texts = TEXTS[:20]

    def scores(model, data=texts, hypotheses=None):
        return inspect(model, data, hypotheses or patterns({"n": r"\d"}), "correlation").sheet("correlation").score

    def encode(block, **options):
        return tokenizer(block, padding="max_length", max_length=80, return_tensors="pt", **options)

    with pytest.raises(WrongShape, match="tokenizer="):
        scores(torch_model(module, layer, encode=encode))
    with pytest.raises(WrongShape, match="disagree"):
        scores(torch_model(module, layer, encode=lambda x: encode(x, add_special_tokens=False), tokenizer=tokenizer))
    expected = scores(torch_model(module, layer, tokenizer=tokenizer))
    np.testing.assert_allclose(
        scores(torch_model(module, layer, encode=encode, tokenizer=tokenizer)), expected, atol=1e-4
    )

    lists = [[word for word in text.split() if word.isascii() and word.isalnum()] or ["a"] for text in texts]
    pooled = torch_model(module, layer, tokenizer=tokenizer, pool="mean")
    by_word = annotated({"n": [[bool(re.search(r"\d", word)) for word in words] for words in lists]})
    np.testing.assert_allclose(scores(pooled, lists, by_word), scores(pooled, list(map(" ".join, lists))), atol=1e-5)
