"""What a replica does differently when its state is large, so that its heartbeats stay on time."""

import pytest

from replica.node.persistence import snapshots
from replica.storage.state import layers
from tests.support.nodes import nodes

pytestmark = pytest.mark.heavy


@pytest.fixture
async def node(tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        yield await cluster.leader()


@pytest.mark.parametrize(
    ("state_bytes", "disk_is_short", "shrinks"), [(0, False, 1), (2 << 30, False, 0), (2 << 30, True, 1)]
)
async def test_defrag_pauses_for_the_log_only_if_its_space_matters(
    node, monkeypatch, state_bytes, disk_is_short, shrinks
):
    copies, log = [], node.disk.storage.log
    monkeypatch.setattr(log, "copy", lambda: copies.append(1))
    monkeypatch.setattr(log, "needs_defrag", lambda _: disk_is_short)
    monkeypatch.setattr(snapshots.Snapshotter, "state_bytes", lambda _: state_bytes)
    await node.snapshots.defragment()
    assert len(copies) == shrinks


@pytest.mark.parametrize("is_large", [False, True])
def test_a_large_layer_is_read_without_readahead(tmp_path, monkeypatch, is_large):
    layer = layers.write_layer(tmp_path / "layer", [("table", [(b"key", b"value")])])
    monkeypatch.setattr(layers, "READAHEAD_BYTES_MAX", layer.bytes - is_large)
    assert layers.OpenLayer(tmp_path / "layer", layer)._environment.flags()["readahead"] != is_large
