"""Length, random access, shuffling and sharding."""

import pickle
from operator import itemgetter

import numpy as np
import pytest

from synod.datasets.content import Cache, Changed, ContentError
from synod.filestore.sources import local_path

pytestmark = pytest.mark.heavy

COUNT = 101


@pytest.fixture
def data(directory):
    parts = {"a.csv": range(40), "b.csv": (), "c.csv": range(40, COUNT)}
    return directory({name: "n,odd\n" + "".join(f"{n},{n % 2}\n" for n in part) for name, part in parts.items()})


def numbers(samples):
    return [each["n"] for each in samples]


def test_rows_are_accessible_by_index(data):
    assert (len(data), data[40], data[-1]) == (COUNT, {"n": 40, "odd": 0}, {"n": 100, "odd": 0})
    assert numbers(data[38:42]) == [38, 39, 40, 41]
    assert numbers(data) == list(range(COUNT))
    with pytest.raises(IndexError):
        data[COUNT]
    for odd in (0, 1):
        rows = data.by_row(["n"], [("odd", "==", odd)], transform=itemgetter("n"))
        assert list(pickle.loads(pickle.dumps(rows))) == list(range(odd, COUNT, 2))


def test_the_length_is_known_without_reading(data):
    (local_path(data.artifact.uri) / "a.csv").write_text("changed")
    assert len(data) == COUNT
    with pytest.raises(Changed):
        data[0]


def test_a_damaged_or_evicted_copy_is_rebuilt(md, data, tmp_path):
    small = md.open(data.artifact, cache=Cache(tmp_path / "small", bytes_max=10))
    pickled = pickle.dumps(small.by_row())
    (path,) = tmp_path.glob("small/blocks/derived/*")
    path.write_bytes(path.read_bytes().replace((77).to_bytes(8, "little"), bytes(8)))
    assert numbers(small.by_row()) == list(range(COUNT))
    small.by_row(["odd"])
    assert not path.exists()
    assert numbers(pickle.loads(pickled)) == list(range(COUNT))


def test_a_package_has_the_rows_that_its_split_selects(md):
    base = md.publish(md.draft("dataset", "d", data={"n": [1, 2, 3]}, key="n"))
    for name, chosen in (("first", [3, 1]), ("second", [2])):
        split = md.publish(md.draft("split", name, of=[base], data={"n": chosen}))
        data = md.open(md.package(f"with-{name}", [base, split]))
        assert (len(data), numbers(data[:])) == (len(chosen), sorted(chosen))


def test_files_are_accessible_by_index_and_by_split(directory):
    data = directory({"README.md": "# Card", "train/cat/1.png": "c", "train/dog/2.png": "d", "test/cat/3.png": "t"})
    assert (len(data), data.split("test")[0]) == (
        3,
        {"name": "test/cat/3.png", "content": b"t", "label": 0, "label_name": "cat"},
    )
    assert sorted(data.split("train").by_file(transform=itemgetter("content")).shard(seed=1)) == [b"c", b"d"]


@pytest.mark.parametrize("labels", [True, False])
def test_the_files_of_several_splits_are_not_merged(directory, labels):
    data = directory({"train/cat/1.png": "c", "train/dog/2.png": "d", "test/cat/3.png": "t"}, labels=labels)
    assert (len(data), len(data.split("train").shard())) == (3, 2)
    assert len(data.split("train").by_file(all_files=True).shard()) == 2
    every = data.by_file(all_files=True)
    assert len(list(every)) == 3
    for read in (data.shard, data.by_file, every.shard, lambda: data[0], lambda: list(data)):
        with pytest.raises(ContentError, match=r"splits train, test.*: choose one with split\('train'\)"):
            read()


@pytest.mark.parametrize("world_size", [1, 3, 120])
def test_shards_cover_every_row_once_or_have_equal_lengths(data, world_size):
    def shards(remainder):
        return [
            numbers(data.shard(seed=5, rank=r, world_size=world_size, remainder=remainder)) for r in range(world_size)
        ]

    assert sorted(n for each in shards("keep") for n in each) == list(range(COUNT))
    assert {len(each) for each in shards("drop")} == {COUNT // world_size}
    assert {len(each) for each in shards("pad")} == {-(-COUNT // world_size)}
    assert {n for each in shards("pad") for n in each} == set(range(COUNT))


def test_seed_and_epoch_decide_the_order(data, monkeypatch):
    shard = data.shard(seed=5)
    first = numbers(shard)
    assert first == numbers(data.shard(seed=5)) != numbers(data.shard(seed=6))
    shard.set_epoch(1)
    assert first != numbers(shard) == numbers(pickle.loads(pickle.dumps(shard)))
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setenv("RANK", "1")
    assert numbers(data.shard(seed=5)) == first[1::2]
    with pytest.raises(ValueError, match="rank 2"):
        data.shard(rank=2, world_size=2)


class DistributedSampler:
    def __init__(self, samples, num_replicas, rank=0):
        self.num_replicas, self.rank = num_replicas, rank
        self.count = len(samples)


def test_a_sampler_may_divide_the_shard_of_a_node_among_its_processes(data, monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "6")
    monkeypatch.setenv("RANK", "4")
    of_node = data.shard(rank=1, world_size=2)
    assert DistributedSampler(of_node, 3, rank=1).count == len(of_node)
    for shard, replicas, rank in [(data.shard(), 6, 4), (of_node, 6, 4), (of_node, 3, 2)]:
        with pytest.raises(ValueError, match="leave out shard"):
            DistributedSampler(shard, replicas, rank)


def test_a_sampler_may_not_divide_a_shard_again(data):
    shard = data.shard(rank=0, world_size=2)
    assert DistributedSampler(shard, 1).count == len(shard)
    with pytest.raises(ValueError, match="leave out shard"):
        DistributedSampler(shard, 2)


@pytest.mark.pytorch
@pytest.mark.filterwarnings("ignore:This DataLoader will create")
@pytest.mark.parametrize("start", ["fork", "spawn"])
def test_a_pytorch_loader_with_two_workers_sees_each_row_once(data, start):
    torch = pytest.importorskip("torch")

    def loader(samples, **options):
        return torch.utils.data.DataLoader(samples, 8, num_workers=2, multiprocessing_context=start, **options)

    def seen(batches):
        return [n for batch in batches for n in batch["n"].tolist()]

    assert sorted(seen(loader(data, shuffle=True))) == list(range(COUNT))
    shards = [data.shard(seed=3, rank=rank, world_size=2) for rank in range(2)]
    loaders = [loader(shard, persistent_workers=True) for shard in shards]
    orders = []
    for epoch in range(2):
        for shard in shards:
            shard.set_epoch(epoch)
        orders.append(seen(loaders[0]) + seen(loaders[1]))
        assert orders[-1] == numbers(shards[0]) + numbers(shards[1])
        assert sorted(orders[-1]) == list(range(COUNT))
    assert orders[0] != orders[1]
    if start == "fork":

        class Stream(torch.utils.data.IterableDataset):
            def __iter__(self):
                return iter(data.shard(seed=3))

        assert sorted(seen(loader(Stream()))) == list(range(COUNT))


def test_images_whose_names_begin_with_an_underscore_are_samples(directory):
    images = ["train/_DSC0001.JPG", "train/_other/1.png", "train/a.png"]
    data = directory(
        dict.fromkeys([*images, "_SUCCESS", "train/_started_12", "_temporary/0/b.png", "README.md"], "x"), labels=False
    )
    assert [each["name"] for each in data] == [each["name"] for each in data.split("train")] == images


def test_filters_may_be_a_generator_and_seeds_come_from_numpy(md):
    data = md.open(md.draft("dataset", "n", data={"n": [1, 2, 3]}))
    assert list(data.by_row(filters=(("n", "!=", n) for n in (1, 2)))) == [{"n": 3}]
    assert list(data.shard(seed=np.int32(3))) == list(data.shard(seed=3))
    with pytest.raises(ValueError, match="at least 1"):
        list(data.batches(rows=-1))
