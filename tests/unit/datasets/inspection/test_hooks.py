"""PyTorch layers are captured as they were computed, once per call, and so are their gradients."""

import numpy as np
import pytest

from synod.datasets.inspection import InspectionError, WrongShape, annotated, inspect, patterns, torch_model

from .conftest import texts

torch = pytest.importorskip("torch", reason="needs PyTorch")
nn = torch.nn
pytestmark = pytest.mark.pytorch

X = np.array([[3.0], [-3.0]], "float32")


class Wrapped(nn.Module):
    def __init__(self, layer, run):
        super().__init__()
        self.layer, self.run = layer, run

    def forward(self, x):
        return self.run(self.layer, x)


@pytest.mark.parametrize("after", [nn.ReLU(inplace=True), lambda x: x.mul_(0), lambda x: x.add_(5)])
def test_an_in_place_operation_does_not_overwrite_the_captured_layer(after):
    module = Wrapped(nn.Identity(), lambda layer, x: after(layer(x + 0)))
    assert torch_model(module, "layer").extract(X)["layer"].ravel().tolist() == [3, -3]


def test_each_call_of_a_module_is_a_layer():
    model = torch_model(Wrapped(nn.ReLU(), lambda relu, x: relu(1 - relu(x))), "layer")
    assert {name: each.ravel().tolist() for name, each in model.extract(X).items()} == {
        "layer#1": [3, 0],
        "layer#2": [0, 1],
    }
    assert model.ablate(X, "layer#1", np.array([0]), np.array([-1.0])).ravel().tolist() == [2, 2]


def test_a_number_of_calls_that_varies_is_refused():
    module = Wrapped(nn.ReLU(), lambda relu, x: relu(relu(x)) if len(x) == 4 else relu(x))
    with pytest.raises(WrongShape, match="different layers"):
        inspect(torch_model(module, "layer"), np.tile(X, (3, 1)), annotated({"a": [0, 1] * 3}), block_records=4)


def test_encode_may_return_keyword_arguments_or_one_mapping():
    class Keywords(Wrapped):
        def forward(self, mask=None, values=None):
            return self.layer(values)

    for module in (Keywords(nn.ReLU(), None), Wrapped(nn.ReLU(), lambda relu, batch: relu(batch["values"]))):
        model = torch_model(module, "layer", encode=lambda block: {"values": torch.tensor(block)})
        assert model.extract(X)["layer"].ravel().tolist() == [3, 0]


@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize("target", [None, 1, lambda output: output[:, 1]])
def test_gradients_are_those_of_the_chain_rule(frozen, target):
    torch.manual_seed(0)
    module = nn.Sequential(nn.Linear(3, 5), nn.ReLU(inplace=True), nn.Linear(5, 2)).requires_grad_(not frozen)
    points = np.random.default_rng(0).normal(size=(20, 3)).astype(np.float32)
    first, bias, second, offset = (each.detach().numpy() for each in module.parameters())
    hidden = points @ first.T + bias
    classes = (np.maximum(hidden, 0) @ second.T + offset).argmax(axis=1) if target is None else 1
    gradient = second[classes] * (hidden > 0)
    expected = {"gradient": gradient, "saliency": abs(gradient), "gradient x activation": gradient * hidden}
    for behaviour, values in expected.items():
        found = torch_model(module, "0", behaviour=behaviour, target=target).extract(points)["0"]
        np.testing.assert_allclose(found, values, atol=1e-6)
    assert all(each.grad is None for each in module.parameters())
    assert module.training


def test_an_output_without_a_score_per_record_needs_a_target():
    with pytest.raises(InspectionError, match="one number per record"):
        torch_model(Wrapped(nn.ReLU(), lambda relu, x: relu(x)[:, None]), "layer", behaviour="gradient").extract(X)


@pytest.mark.parametrize("kind", ["GRU", "LSTM", "bidirectional", "convolution"])
def test_networks_of_characters_that_pad_to_a_fixed_width_are_accepted(kind):
    torch.manual_seed(0)
    embed = nn.Embedding(128, 8)
    if kind == "convolution":
        module = Wrapped(nn.Conv1d(8, 32, 5, padding=2), lambda layer, x: layer(embed(x).transpose(1, 2)))
    else:
        rnn = getattr(nn, kind, nn.LSTM)(8, 32, batch_first=True, bidirectional=kind == "bidirectional")
        module = Wrapped(rnn, lambda layer, x: layer(embed(x)))

    def encode(block):
        return torch.tensor([list(text.ljust(40, "\0").encode()) for text in block])

    findings = inspect(torch_model(module, "layer", encode=encode), texts(300), patterns({"a": "a"}), "correlation")
    assert findings.strongest(1)


class Transposed(nn.Module):
    def forward(self, x):
        return x.transpose(1, 2).contiguous()


@pytest.mark.parametrize("length", [8, 50])
@pytest.mark.parametrize(
    ("after", "axis"),
    [
        ([nn.ReLU()], 1),
        ([nn.Sequential(nn.BatchNorm1d(8), nn.Dropout(), nn.Tanh())], 1),
        ([Transposed(), nn.ReLU()], 2),
        ([Transposed(), nn.Linear(8, 8), Transposed(), nn.GELU()], 1),
        ([Wrapped(nn.ReLU(), lambda relu, x: torch.cat([relu(x), x], 1))], 1),
    ],
)
def test_units_are_followed_from_a_convolution(length, after, axis):
    module = nn.Sequential(nn.Conv1d(3, 8, 3, padding=1), *after).eval()
    signals = np.random.default_rng(0).normal(size=(4, 3, length)).astype("f")
    model, layer = torch_model(module, str(len(after))), str(len(after))
    expected = module(torch.tensor(signals)).detach().numpy()
    np.testing.assert_allclose(model.extract(signals)[layer], np.moveaxis(expected, axis, -1), atol=1e-6)
    assert (model.ablate(signals, layer, np.array([2]), np.array([9.0])).take(2, axis) == 9).all()


def test_an_axis_that_cannot_be_traced_is_asked_for():
    points = np.zeros((2, 12), "f")
    module = nn.Sequential(nn.Linear(12, 12), nn.Unflatten(1, (3, 4)))
    with pytest.raises(WrongShape, match="which dimension"):
        torch_model(module, "1").extract(points)
    assert torch_model(module, "1", unit_axis={"1": 1}).extract(points)["1"].shape == (2, 4, 3)
    with pytest.raises(WrongShape, match="which dimension"):
        torch_model(module[1:], "1").extract(points)


def test_a_model_that_takes_no_mask_sees_no_padding():
    tokenizers = pytest.importorskip("tokenizers")
    backend = tokenizers.Tokenizer(tokenizers.models.WordLevel({"a": 0, "b": 1}, "a"))
    backend.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    module = nn.Sequential(nn.Embedding(2, 4), nn.GRU(4, 3, batch_first=True, bidirectional=True))
    extract = torch_model(module, "1", tokenizer=backend).extract
    np.testing.assert_allclose(extract(["a b", "b a b b"])["1"][0, :2], extract(["a b"])["1"][0], atol=1e-6)


@pytest.mark.parametrize("version", [None, "3"])
def test_the_cache_is_not_used_after_the_weights_changed(tmp_path, version):
    module, points = nn.Sequential(nn.Linear(3, 4)), np.random.default_rng(0).normal(size=(40, 3))
    model, labels = torch_model(module, "0", version=version), annotated({"a": points[:, 0] > 0})
    before = inspect(model, points, labels, "correlation", cache=tmp_path).sheets[0].score
    module[0].weight.data *= -1
    np.testing.assert_allclose(
        inspect(model, points, labels, "correlation", cache=tmp_path).sheets[0].score, -before, atol=1e-5
    )
