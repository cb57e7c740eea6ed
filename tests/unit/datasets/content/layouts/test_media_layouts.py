"""Pascal VOC, YOLO, masks, and media beside a table for each split."""

import pickle

import pytest

from synod.datasets.content import DataWarning


def files(*patterns):
    return {pattern.format(n): pattern.format(n) for pattern in patterns for n in range(3)}


def names(data):
    return {name: [sample["name"] for sample in split] for name, split in data.splits.items()}


VOC = files("JPEGImages/p{}.jpg", "Annotations/p{}.xml") | {
    "SegmentationClass/p0.png": "mask",
    "ImageSets/Main/train.txt": "p0\r\np2\r\n",
    "ImageSets/Main/val.txt": "p1\n",
    "ImageSets/Main/cat_train.txt": "p0 1\np2 -1\n",
}


def test_pascal_voc(directory):
    data = directory(VOC)
    assert names(data) == {"train": ["JPEGImages/p0.jpg", "JPEGImages/p2.jpg"], "validation": ["JPEGImages/p1.jpg"]}
    first, second = pickle.loads(pickle.dumps(data.split("train").by_file()))
    assert second["annotations"]["content"] == b"Annotations/p2.xml"
    assert (first["segmentationclass"]["content"], second["segmentationclass"], data.classes) == (b"mask", None, ())
    assert "Annotations/p2.xml" in [file.name for file in data.split("train").files]
    with pytest.warns(DataWarning, match="of several lists, ImageSets/Main/"):
        assert names(directory(VOC | {"ImageSets/Layout/train.txt": "p1\n"})) == names(data)


@pytest.mark.parametrize("pattern", ["{kind}/{split}/{{}}", "{split}/{kind}/{{}}", "{split}_{kind}/{{}}"])
@pytest.mark.parametrize(("kind", "suffix"), [("labels", ".txt"), ("masks", "_mask.png")])
def test_parallel_directories_are_paired(directory, pattern, kind, suffix):
    kinds = {"images": ".jpg", kind: suffix}
    patterns = [pattern.format(kind=k, split=split) + end for split in ("train", "val") for k, end in kinds.items()]
    data = directory(files(*patterns) | {"data.yaml": ""})
    assert [(each["name"], each[kind]["name"]) for each in data.split("validation")] == [
        (patterns[2].format(n), patterns[3].format(n)) for n in range(3)
    ]
    assert data.classes == ()


def test_a_list_may_hold_the_paths_of_another_machine(directory):
    lists = {"train.txt": "/srv/set/obj/0.jpg\n./obj/1.jpg\n", "test.txt": "C:\\set\\obj\\2.jpg"}
    assert names(directory(files("obj/{}.jpg") | lists)) == {"train": ["obj/0.jpg", "obj/1.jpg"], "test": ["obj/2.jpg"]}


@pytest.mark.parametrize(("column", "cell"), [("id", "{}"), ("photo", "{}.png"), ("file_name", "images/{}.png")])
def test_images_beside_a_table_for_each_split(directory, column, cell):
    a, b, c = map(cell.format, range(3))
    data = directory(
        files("images/{}.png") | {"train.csv": f"{column},label\n{c},0\n{a},1\n", "test.csv": f"{column}\n{b}\n"}
    )
    assert [(each["name"], each["label"]) for each in data.split("train")] == [("images/2.png", 0), ("images/0.png", 1)]
    assert names(data)["test"] == ["images/1.png"]


def test_what_cannot_be_matched_says_what_to_pass(directory):
    with pytest.warns(DataWarning, match="no column names the files: .* --kind split"):
        data = directory(files("images/{}.png") | {"train.csv": "a,b\nx,1\n", "test.csv": "a,b\ny,1\n"})
    with pytest.warns(DataWarning, match="has only train.csv, and none of the media"):
        data.split("train")
    with pytest.warns(DataWarning, match="mask_file_name"):
        assert directory(files("images/a{}.png", "masks/b{}.png")).classes == ()


def test_classes_and_tables_with_similar_names_stay_what_they_are(directory):
    assert directory(files("mask/{}.png", "no_mask/{}.png")).classes == ("mask", "no_mask")
    assert directory(files("cat_images/{}.png", "dog_images/{}.png")).classes == ("cat_images", "dog_images")
    with pytest.warns(DataWarning, match="left out of the table"):
        assert directory({"train.csv": "id,b\n1,1\n", "test.csv": "id,b\n1,1\n", "1.png": ""}).is_table


def test_all_files_lists_masks_and_label_files_on_their_own(directory):
    patterns = [
        f"{kind}/{split}/{{}}.{end}"
        for kind, end in (("images", "jpg"), ("labels", "txt"))
        for split in ("train", "val")
    ]
    stored = files(*patterns)
    data = directory(stored | {"README.md": ""})
    assert len(data) == 6
    assert {each["name"]: each["content"].decode() for each in data.by_file(all_files=True)} == stored
    listed = data.split("train").by_file(all_files=True, transform=lambda sample: sample["name"])
    assert sorted(listed) == sorted(name for name in stored if "/train/" in name)
