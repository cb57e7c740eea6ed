"""The scikit-learn, PyTorch and ONNX adapters return the activations that those libraries compute."""

from types import SimpleNamespace

import numpy as np
import pytest

from synod.datasets.inspection import (
    InspectionError,
    UnknownLayer,
    annotated,
    inspect,
    onnx_model,
    sklearn_model,
    torch_model,
    verify,
)
from synod.datasets.inspection.errors import WrongShape
from synod.datasets.inspection.layers import resolve

pytestmark = pytest.mark.heavy

CHANCE = np.random.default_rng(0)
POINTS = CHANCE.normal(size=(400, 3))


@pytest.mark.parametrize("activation", ["identity", "relu", "tanh", "logistic"])
def test_the_hidden_layers_of_scikit_learns_networks(activation):
    networks = pytest.importorskip("sklearn.neural_network")
    regressor = networks.MLPRegressor(
        hidden_layer_sizes=(5, 4), activation=activation, solver="lbfgs", max_iter=20, random_state=0
    )
    import warnings

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # it is not trained for long
        regressor.fit(POINTS, POINTS[:, 0] > 0)
    layers = sklearn_model(regressor).extract(POINTS)
    assert [layer.shape for layer in layers.values()] == [(400, 5), (400, 4)]
    answer = layers["hidden 2"] @ regressor.coefs_[-1] + regressor.intercepts_[-1]
    np.testing.assert_allclose(answer[:, 0], regressor.predict(POINTS))
    findings = inspect(sklearn_model(regressor), POINTS, annotated({"right": POINTS[:, 0] > 0}), "correlation")
    assert findings.strongest(1)[0].score is not None
    with pytest.raises(InspectionError, match="has no layers"):
        sklearn_model(object())


@pytest.mark.pytorch
def test_the_layers_of_a_pytorch_module_by_their_names():
    torch = pytest.importorskip("torch", reason="needs PyTorch")

    class Reader(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.embed = torch.nn.Embedding(128, 4)
            self.rnn = torch.nn.GRU(4, 6)
            self.unused = torch.nn.Linear(1, 1)

        def forward(self, codes):
            return self.rnn(self.embed(codes.T))[0]

    reader = Reader()
    records = ["abc", "de"]

    def encode(texts):
        longest = max(map(len, texts))
        return torch.tensor([[ord(letter) for letter in text.ljust(longest)] for text in texts])

    layers = torch_model(reader, ["rnn"], encode=encode).extract(records)
    with torch.no_grad():
        wanted = reader(encode(records)).numpy().swapaxes(0, 1)
    np.testing.assert_allclose(layers["rnn"], wanted)
    with pytest.raises(UnknownLayer, match="'embed', 'rnn', 'unused'"):
        torch_model(reader, ["lstm"])
    with pytest.raises(UnknownLayer, match="were not called"):
        torch_model(reader, ["unused"], encode=encode).extract(records)


@pytest.mark.pytorch
def test_convolutions_of_pytorch_have_their_units_last():
    torch = pytest.importorskip("torch", reason="needs PyTorch")
    images = CHANCE.normal(size=(5, 3, 8, 8))
    module = torch.nn.Sequential(torch.nn.Conv2d(3, 2, 3, stride=2), torch.nn.ReLU())
    model = torch_model(module, "1")
    assert model.extract(images)["1"].shape == (5, 3, 3, 2)
    assert model.version == torch_model(module, "1").version
    with torch.no_grad():
        module[0].weight.mul_(2)
    assert model.version != torch_model(module, "1").version


@pytest.mark.pytorch
def test_the_values_of_an_onnx_graph_by_their_names(tmp_path):
    onnx = pytest.importorskip("onnx", reason="needs onnx")
    pytest.importorskip("onnxruntime", reason="needs onnxruntime")
    weights = CHANCE.normal(size=(3, 4)).astype(np.float32)
    helper, number = onnx.helper, onnx.TensorProto.FLOAT
    graph = helper.make_graph(
        [
            helper.make_node("MatMul", ["points", "weights"], ["hidden"]),
            helper.make_node("Relu", ["hidden"], ["active"]),
            helper.make_node("ReduceSum", ["active"], ["answer"], keepdims=0),
        ],
        "network",
        [helper.make_tensor_value_info("points", number, ["records", 3])],
        [helper.make_tensor_value_info("answer", number, [])],
        [onnx.numpy_helper.from_array(weights, "weights")],
    )
    path = tmp_path / "network.onnx"
    made = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 13)])
    made.ir_version = 8
    onnx.save(made, path)
    model = onnx_model(path, ["active"])
    points = POINTS.astype(np.float32)
    np.testing.assert_allclose(model.extract(points)["active"], np.maximum(points @ weights, 0), rtol=1e-5, atol=1e-6)
    assert model.name == "network"
    with pytest.raises(UnknownLayer, match=r"no layers \['points'\]; it has \['hidden', 'active', 'answer'\]"):
        onnx_model(path, ["points"])


def test_an_unknown_layer_among_thousands_gets_a_short_message():
    names = [f"/encoder/layer.{block}/node_{node}" for block in range(12) for node in range(100)]
    with pytest.raises(UnknownLayer, match=r"1,200, such as \['/encoder/layer.3/node_77'") as caught:
        resolve(["encoder/layer.3/node_77"], names, "net")
    assert len(str(caught.value)) < 500
    assert caught.value.available == tuple(names)


@pytest.mark.pytorch
def test_units_are_followed_through_an_onnx_graph(tmp_path):
    onnx = pytest.importorskip("onnx", reason="needs onnx")
    helper, number = onnx.helper, onnx.TensorProto.FLOAT
    nodes = [
        helper.make_node("Conv", ["x", "kernel"], ["conv"]),
        helper.make_node("Relu", ["conv"], ["first"]),
        helper.make_node("Transpose", ["first"], ["turned"], perm=[0, 2, 1]),
        helper.make_node("Relu", ["turned"], ["last"]),
    ]
    kernel = onnx.numpy_helper.from_array(CHANCE.normal(size=(4, 3, 1)).astype("f"), "kernel")
    ends = [[helper.make_tensor_value_info(name, number, None)] for name in ("x", "last")]
    graph = helper.make_graph(nodes, "net", *ends, [kernel])
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 13)], ir_version=8), tmp_path / "n.onnx")
    found = onnx_model(tmp_path / "n.onnx", ["first", "last"]).extract(CHANCE.normal(size=(2, 3, 7)).astype("f"))
    assert found["first"].shape == (2, 7, 4)
    np.testing.assert_array_equal(found["first"], found["last"])


def test_a_refitted_perceptron_is_not_read_from_the_cache(tmp_path):
    network = SimpleNamespace(activation="identity", coefs_=[np.eye(3)] * 2, intercepts_=[np.zeros(3)] * 2)
    model, labels = sklearn_model(network), annotated({"right": POINTS[:, 0] > 0})
    assert inspect(model, POINTS, labels, "correlation", cache=tmp_path).sheets[0].score[0, 0] > 0.7
    network.coefs_ = [-np.eye(3)] * 2
    assert inspect(model, POINTS, labels, "correlation", cache=tmp_path).sheets[0].score[0, 0] < -0.7


@pytest.mark.pytorch
def test_a_given_version_does_not_keep_the_cached_layers_and_axes(tmp_path):
    torch = pytest.importorskip("torch", reason="needs PyTorch")
    module = torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.Linear(4, 2))
    for layer, units in (("0", 4), ("1", 2)):
        model = torch_model(module, [layer], version="1")
        found = inspect(model, POINTS, annotated({"right": POINTS[:, 0] > 0}), "correlation", cache=tmp_path)
        assert len(found.sheets[0].score) == units


def test_a_frame_with_other_columns_than_a_network_was_fitted_on_is_refused():
    frame = pytest.importorskip("pandas").DataFrame(POINTS, columns=list("abc"))
    network = SimpleNamespace(
        coefs_=[np.eye(3)] * 2, intercepts_=[np.zeros(3)] * 2, activation="relu", feature_names_in_=frame.columns
    )
    model, labels = sklearn_model(network), annotated({"right": POINTS[:, 0] > 0})
    inspect(model, frame, labels, "correlation")
    with pytest.raises(WrongShape, match="fitted on the columns a, b, c"):
        inspect(model, frame[list("cba")], labels, "correlation")
    with pytest.raises(WrongShape, match="fitted on the columns a, b, c"):
        verify(model, frame[list("cba")], [0], draws=2)
