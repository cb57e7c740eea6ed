"""Record blocks, and the alignment of activation rows with label rows."""

import numpy as np
import pytest

from synod.datasets.inspection import Records, WrongShape, categorical, inspect, masks, numeric, words
from synod.datasets.inspection.records import align_to_grid, rows_of


def test_blocks_hold_every_record_once_in_an_order_that_the_seed_decides():
    records = Records([f"text {number}" for number in range(100)])
    seen = [text for block in records.blocks(30, 3) for text in block.records]
    assert sorted(seen) == sorted(records.values) != seen
    assert seen == [text for block in records.blocks(30, 3) for text in block.records]
    assert seen != [text for block in records.blocks(30, 4) for text in block.records]


def test_padding_past_the_end_of_a_text_is_dropped():
    (block,) = Records(["ab", "c"]).blocks(2, 0)
    padded = np.arange(2 * 3 * 1).reshape(2, 3, 1)
    rows, grid = rows_of(padded, block, "it")
    wanted = [0, 1, 3] if block.records == ["ab", "c"] else [0, 3, 4]
    assert rows[:, 0].tolist() == wanted
    assert grid == (-1,)


def test_a_mask_is_read_at_the_middle_of_each_cell():
    images = np.zeros((1, 4, 4, 1))
    (block,) = Records(images).blocks(1, 0)
    mask = np.zeros((1, 4, 4, 1), np.uint8)
    mask[0, 1, 3] = 1
    rows, theirs = rows_of(mask, block, "it")
    assert align_to_grid(rows, theirs, (2, 2), block)[:, 0].tolist() == [0, 1, 0, 0]


def test_a_convolution_is_scored_against_masks():
    chance = np.random.default_rng(0)
    shapes = chance.random((600, 4, 4)) < 0.3

    def layer(images):
        # Units come last; the second one sees the shape, at half its size.
        found = chance.normal(size=(len(images), 2, 2, 2))
        found[..., 1] += 3 * images[:, 1::2, 1::2]
        return found

    findings = inspect(layer, shapes.astype(float), masks({"shape": shapes}), "correlation")
    (unit, noise) = findings.sheet("correlation").score[::-1, 0]
    assert unit > 0.7
    assert abs(noise) < 0.1


class Column(dict):
    """Mimics a pandas, polars or Arrow column that converts to a list."""

    def to_list(self):
        return list(self.values())


def test_columns_of_texts_are_taken_as_they_come():
    assert Records(Column(a="ab", b="cde")).lengths.tolist() == [2, 3]
    assert Records(np.array(["ab", "cde"])).lengths.tolist() == [2, 3]


def test_frames_of_numbers_are_arrays():
    pandas = pytest.importorskip("pandas", reason="needs pandas")
    frame = pandas.DataFrame({"a": [1.0, 2.0], "b": [3.0, 4.0]})
    assert Records(frame).values.tolist() == [[1, 3], [2, 4]]


def test_invalid_data_and_shapes_are_rejected():
    with pytest.raises(WrongShape, match="there are no records"):
        Records([])
    with pytest.raises(WrongShape, match="records must be texts or sequences"):
        Records([1, 2])
    with pytest.raises(WrongShape, match="returned an array of shape"):
        inspect(lambda texts: np.zeros(len(texts)), ["ab"] * 4, words("ab"))
    with pytest.raises(WrongShape, match="returned 1 symbols, but a record has 2"):
        inspect(lambda texts: np.zeros((len(texts), 1, 3)), ["ab"] * 4, words("ab"))
    with pytest.raises(WrongShape, match="inspect a layer with an output per symbol"):
        inspect(lambda texts: np.zeros((len(texts), 3)), ["ab"] * 4, words("ab"))


@pytest.mark.parametrize("missing", [None, float("nan")])
def test_a_missing_text_is_named(missing):
    with pytest.raises(WrongShape, match=f"record 1 is {missing}: leave"):
        Records(["a", missing])


def test_one_string_is_refused():
    with pytest.raises(WrongShape, match="one string"):
        Records("a text")


@pytest.mark.parametrize("make", [categorical, numeric, lambda name, labels: {name: labels}])
def test_labels_in_another_order_than_the_frame_are_refused(make):
    pandas = pytest.importorskip("pandas", reason="needs pandas")
    frame = pandas.DataFrame({"a": np.arange(40.0)})
    labels = frame["a"] % 3 == 0
    with pytest.raises(WrongShape, match="'y' have another index"):
        inspect(np.asarray, frame, make("y", labels[::-1]), measures=["correlation"])
    inspect(np.asarray, frame[::-1], make("y", labels[::-1]), measures=["correlation"])
    inspect(np.asarray, frame[5:], make("y", labels[5:].reset_index(drop=True)), measures=["correlation"])
