"""Tests that the metric catalog, the Prometheus endpoint and the log agree on a replica's metrics."""

import asyncio
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import structlog
from structlog.testing import CapturingLogger

from replica.node.replica import Replica
from tests.integration.node.telemetry.metrics_support import documented
from tests.support.nodes import eventually, free_addresses, nodes

pytestmark = pytest.mark.heavy


async def test_the_catalog_lists_exactly_the_exposed_metrics(tmp_path: Path) -> None:
    address = free_addresses(1)[0]
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start(listen__metrics=address)
        await cluster.ready()
        node = cluster.running[1]
        node.housekeeper.refresh_gauges()
        exposed = {
            f"{family.name}_total" if family.type == "counter" else family.name: (family.type, family.documentation)
            for family in node.engine.metrics.collect()
        }
        assert exposed == documented()

        def scrape() -> str:
            with urllib.request.urlopen(f"http://{address}/metrics") as answer:
                return str(answer.read().decode())

        text = await asyncio.to_thread(scrape)
        missing = [name for name in exposed if f"# TYPE {name}" not in text]
        assert not missing


async def test_the_log_uses_the_same_names(tmp_path: Path) -> None:
    async with nodes(tmp_path, count=1) as cluster:
        config = cluster.config(1, bootstrap=True, log__metrics_every_s=0.1)
        logger = CapturingLogger()
        cluster.running[1] = Replica(config, structlog.wrap_logger(logger, processors=[]))
        await cluster.running[1].start()

        def lines() -> list[dict[str, Any]]:
            return [call.kwargs for call in logger.calls if call.kwargs.get("event") == "metrics"]

        await eventually(lines, "a line of metrics")
    names = {name.removeprefix("synod_") for name, (kind, _) in documented().items() if kind == "gauge"}
    labelled = {"peer_round_trip_seconds", "protocol_info", "health", "certificate_expiry_timestamp_seconds"}
    labelled |= {"quota_limit_bytes", "quota_used_bytes"}
    assert names - labelled <= lines()[-1].keys()
