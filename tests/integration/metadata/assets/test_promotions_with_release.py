"""A move of an alias by release 0.4.0, which kept no history, shows as a gap."""

import pytest

from replica.client import connect
from synod.metadata import Metadata
from synod.metadata.maintenance.check import check
from tests.support.releases import data_writer_sources, run_cli
from tests.support.replica_process import replica_process

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

WITHOUT_HISTORY = "9af8f9bcb88eef5aad69173659199b89d411dff3"


def test_a_move_without_a_record_is_a_gap(tmp_path):
    (release := tmp_path / "release").mkdir()
    sources = data_writer_sources(release, WITHOUT_HISTORY)
    with replica_process(tmp_path) as address, connect(address) as store:
        md = Metadata(store)
        for number in (1, 2):
            md.publish(md.draft("model", "net"))
            md.alias("net@production", number)
        md.set_stage("net@2", "Production")
        with md.watch_promotions("net@production") as watch:
            assert watch.next(timeout_s=60).after_name == "net@2"
            run_cli(sources, "md", "alias", "net@production", "net@1", "--endpoints", address)
            move = watch.next(timeout_s=60)
        assert (move.gap, move.before_name, move.after_name) == (True, "net@2", "net@1")
        assert md.promotions("net@production")[0] == move
        assert store.call(check).faults == []
