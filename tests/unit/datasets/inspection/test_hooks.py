"""PyTorch layers are captured as they were computed, once per call, and so are their gradients."""

import numpy as np
import pytest

from replica.datasets.inspection import InspectionError, WrongShape, annotated, inspect, patterns, torch_model

from .conftest import texts

torch = pytest.importorskip("torch", reason="needs PyTorch")
nn = torch.nn
pytestmark = pytest.mark.slow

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
