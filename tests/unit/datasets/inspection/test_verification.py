"""Ablation tells units that the model uses from units that only carry the same information."""

import numpy as np
import pytest

from synod.datasets.inspection import (
    InspectionError,
    Model,
    UnknownLayer,
    annotated,
    inspect,
    onnx_model,
    sklearn_model,
    torch_model,
    verify,
)

DRAW = np.random.default_rng(0)
POINTS = DRAW.normal(size=(300, 4)).astype(np.float32)
RIGHT = POINTS[:, 0] > 0
HYPOTHESES = annotated({"right": RIGHT})

# Units 0 and 1 both copy the first input, and only unit 0 reaches the output.
FIRST, SECOND = DRAW.normal(size=(4, 48)).astype(np.float32), DRAW.normal(size=(48, 1)).astype(np.float32) / 50
FIRST[0], FIRST[:, :2], SECOND[:2, 0] = 0, [[1], [0], [0], [0]], [3, 0]


def hidden(points):
    return np.tanh(points @ FIRST)


def by_function(_directory):
    def ablate(points, _layer, units, values):
        held = hidden(points)
        held[:, units] = values
        return held @ SECOND

    return Model("net", hidden, ablate=ablate)


def by_sklearn(_directory):
    network = pytest.importorskip("sklearn.neural_network").MLPRegressor(activation="tanh")
    network.coefs_, network.intercepts_ = [FIRST, SECOND], [np.zeros(48), np.zeros(1)]
    return sklearn_model(network)


def by_torch(_directory):
    torch = pytest.importorskip("torch", reason="needs PyTorch")
    module = torch.nn.Sequential(
        torch.nn.Linear(4, 48, bias=False), torch.nn.Tanh(), torch.nn.Linear(48, 1, bias=False)
    )
    module[0].weight.data, module[2].weight.data = torch.tensor(FIRST.T), torch.tensor(SECOND.T)
    return torch_model(module, ["1"])


def by_onnx(directory):
    onnx = pytest.importorskip("onnx", reason="needs the extra: huggingface")
    helper, number = onnx.helper, onnx.TensorProto.FLOAT
    nodes = [
        ("MatMul", ["x", "first"], ["sum"]),
        ("Tanh", ["sum"], ["hidden"]),
        ("MatMul", ["hidden", "second"], ["y"]),
    ]
    graph = helper.make_graph(
        [helper.make_node(*each) for each in nodes],
        "net",
        [helper.make_tensor_value_info("x", number, ["records", 4])],
        [helper.make_tensor_value_info("y", number, ["records", 1])],
        [onnx.numpy_helper.from_array(FIRST, "first"), onnx.numpy_helper.from_array(SECOND, "second")],
    )
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 13)], ir_version=8), directory / "n.onnx")
    return onnx_model(directory / "n.onnx", ["hidden"])


@pytest.mark.parametrize(
    "make", [by_function, by_sklearn, *(pytest.param(each, marks=pytest.mark.pytorch) for each in (by_torch, by_onnx))]
)
def test_only_the_unit_that_the_output_depends_on_is_verified(make, tmp_path):
    model = make(tmp_path)
    found = {each.unit: each for each in inspect(model, POINTS, HYPOTHESES, "correlation").top_units("right", 2)}
    used, unused = (verify(model, POINTS, found[unit], HYPOTHESES, sample=300) for unit in (0, 1))
    values = hidden(POINTS)[:, 0]
    assert used.effect == pytest.approx(3 * (values[RIGHT].mean() - values[~RIGHT].mean()), rel=0.05)
    moved = verify(model, POINTS, found[0], sample=300, draws=1).effect
    assert moved == pytest.approx(3 * np.abs(values - values.mean()).mean(), rel=1e-4)
    assert (used.verified, used.p_value, len(set(used.random_effects))) == (True, 1 / 40, 39)
    assert (unused.verified, unused.effect) == (False, pytest.approx(0, abs=1e-6))


def test_with_a_metric_the_effect_is_its_drop():
    def accuracy(output, rows):
        return (output[:, 0] > 0) == RIGHT[rows]

    result = verify(by_function(None), POINTS, [0], metric=accuracy, replacement="zero", draws=100)
    assert 0.3 < result.effect < 0.6
    assert result.verified
    assert len(result.random_effects) == 47


@pytest.mark.parametrize(
    ("units", "options", "error", "text"),
    [
        ([], {}, InspectionError, "at least one unit"),
        ([48], {}, InspectionError, "from 0 to 47"),
        (range(30), {}, InspectionError, "at most half"),
        ([0], {"layer": "other"}, UnknownLayer, "no layers"),
        ([0], {"metric": lambda output, rows: output * np.nan}, InspectionError, "not finite"),
        ([0], {"hypotheses": annotated({"never": np.zeros(300)})}, InspectionError, "is constant"),
    ],
)
def test_invalid_arguments_are_rejected(units, options, error, text):
    with pytest.raises(error, match=text):
        verify(by_function(None), POINTS, units, **options)


def test_a_plain_function_cannot_be_ablated():
    with pytest.raises(InspectionError, match="ablate="):
        verify(Model("net", hidden), POINTS, [0])
