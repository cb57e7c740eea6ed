"""Images are shown with their activation maps, and records can come from a version."""

import numpy as np
import pytest

from replica.client import connect
from synod.datasets.inspection import (
    InspectionError,
    Model,
    Records,
    WrongShape,
    annotated,
    categorical,
    inspect,
    masks,
    numeric,
    verify,
    words,
)
from synod.datasets.inspection.images import spatial_grid
from synod.metadata import Metadata

MASK = np.zeros((80, 8, 12), bool)
MASK[::2, 4:, 8:] = True
IMAGES = np.random.default_rng(0).normal(size=(80, 3, 8, 12)) + 5 * MASK[:, None]
MARKED = annotated({"marked": MASK.any(axis=(1, 2))})


def convolution(images):
    return np.moveaxis(images.reshape(len(images), 3, 2, 4, 3, 4).mean(axis=(3, 5)), 1, -1)


def transformer(images):
    return np.concatenate([np.zeros((len(images), 1, 3)), convolution(images).reshape(len(images), 6, 3)], axis=1)


@pytest.mark.parametrize("hypotheses", [MARKED, masks({"mark": MASK})])
@pytest.mark.parametrize("model", [convolution, transformer])
def test_the_map_of_a_top_example_marks_where_the_unit_responds(model, hypotheses):
    findings = inspect(model, IMAGES, hypotheses, "correlation")
    examples = [each for some in findings.examples.values() for each in some]
    assert len(examples) == 9
    for each in examples:
        assert (each.activation_map > 0.5).tolist() == [[False] * 3, [False, False, True]]
        assert each.image.shape == (8, 12, 3)
        assert each.image[4:, 8:].mean() > 2 * each.image[:4].mean()
    assert findings.page().count("<img") == 18


@pytest.mark.parametrize(
    ("shape", "tokens", "grid"),
    [
        ((3, 224, 224), 197, (14, 14)),
        ((224, 224, 3), 261, (16, 16)),
        ((3, 224, 448), 393, (14, 28)),
        ((3, 30, 40), 198, (14, 14)),
        ((16, 16), 16, None),
    ],
)
def test_patches_are_found_behind_the_class_tokens(shape, tokens, grid):
    assert spatial_grid(np.zeros((1, *shape)), (tokens,)) == grid


@pytest.mark.parametrize("count", [79, 81])
@pytest.mark.parametrize("kind", [lambda name, labels: annotated({name: labels}), categorical, numeric])
def test_labels_for_another_number_of_records_are_refused(kind, count):
    labels = kind("a", np.arange(count) % 2)
    with pytest.raises(WrongShape, match=f"has {count} records"):
        inspect(convolution, IMAGES, labels)
    with pytest.raises(WrongShape, match=f"has {count} records"):
        verify(Model("m", convolution, ablate=lambda images, *_: images), IMAGES, [0], labels)


@pytest.fixture
def md(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))
    with connect("memory:") as store:
        yield Metadata(store)


def test_an_inspection_of_a_version_is_in_its_lineage(md, tmp_path, letters):
    version = md.publish(md.draft("dataset", "notes", data={"id": ["x", "y"], "text": ["a b", "b b a"]}))
    findings = inspect(letters, "notes@1.0.0", words("a"), "correlation", metadata=md, output=tmp_path / "found.jsonl")
    assert findings.execution.id in md.lineage(version, direction="down").nodes
    with pytest.raises(InspectionError, match="metadata="):
        inspect(letters, "notes@1.0.0", words("a"))


def test_a_directory_of_images_becomes_records_with_their_labels(md, tmp_path):
    image = pytest.importorskip("PIL.Image")
    for side, colour in enumerate(["blue", "red"], 2):
        (tmp_path / "images" / colour).mkdir(parents=True)
        image.new("RGB", (side, side), colour).save(tmp_path / "images" / colour / "1.png")
    data = md.open(md.draft("dataset", "images", data=tmp_path / "images"))
    with pytest.raises(WrongShape, match="transform="):
        Records.from_version(data)
    records = Records.from_version(data, transform=lambda each: each.resize((5, 5)))
    assert records.values[:, 0, 0].tolist() == [[0, 0, 255], [255, 0, 0]]
    assert records.column("label_name") == ["blue", "red"]
    with pytest.raises(InspectionError, match="names one column"):
        Records.from_version(data, ["label", "label_name"])
