"""Experiment tracking during outages: the cluster loses its quorum, is down, or is partitioned from the client."""

import json
import socket
import socketserver
import threading
import time
from contextlib import suppress

import pytest

from deploy import Cluster
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import Workstation, stop_local_replica, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def cluster(tmp_path):
    made = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        made.up()
        yield made
    finally:
        made.down(timeout_s=5.0)


@pytest.fixture
def lab(tmp_path, cluster):
    made = Workstation(tmp_path, ",".join(cluster.endpoints))
    try:
        made.md.define_type("Train", kind="execution")
        made.md.define_type("Model")
        yield made
        made.check()
    finally:
        made.close()


STEADY = """
    import threading
    from replica.client.sync.runner import LoopThread
    with typed() as run:
        say(run.id)
        stop = threading.Thread(target=input)
        stop.start()
        # Every wait for the store goes through this method.
        call, LoopThread.call = LoopThread.call, None
        step, longest, began = 0, 0.0, time.monotonic()
        while stop.is_alive():
            before = time.monotonic()
            run.log(step, dict(loss=1.0))
            longest, step = max(longest, time.monotonic() - before), step + 1
            time.sleep(max(0, began + step / 100 - time.monotonic()))
        LoopThread.call = call
        run.output("Model", name="trained")
    say(step, longest)
"""


@pytest.mark.parametrize(("down", "outage_s"), [((1, 2), 20), ((1, 2, 3), 120)], ids=["no quorum", "all down"])
def test_an_outage_fails_no_run_and_every_point_is_stored_once(lab, cluster, down, outage_s):
    training = lab.start(STEADY)
    run = int(training.read_line())
    wait_until(lambda: lab.steps(run), "the first points")
    for replica in down:
        cluster.kill(replica)
    time.sleep(outage_s)  # the outage
    for replica in down:
        cluster.restart(replica, wait=False)
    wait_until(lambda: len(lab.steps(run)) > 100 * outage_s, "the backlog arrives")
    assert lab.md.get(run).state == "RUNNING"
    training.resume()
    count, longest = training.read_line().split()
    training.succeeds()
    print(f"{count} points; the longest log call took {float(longest) * 1000:.1f} ms")  # noqa: T201
    assert lab.steps(run) == list(range(int(count)))
    assert (lab.md.get(run).state, [each.name for each in lab.outputs(run)]) == ("COMPLETE", ["trained"])
    assert training.stderr.count("the store cannot be written") == 1


def test_runs_that_end_or_start_during_an_outage_are_uploaded_by_sync(lab, cluster):
    ending = lab.start("""
        with typed(exit_timeout_s=2) as run:
            say(run.id)
            input()
            run.log(0, dict(loss=1.0))
            for number in range(200):
                run.output("Model", name=f"model {number}")
        assert run.pending
    """)
    run = int(ending.read_line())
    for replica in (1, 2):
        cluster.kill(replica)
    ending.resume()
    starting = lab.start("""
        with synod.start_run("late", exit_timeout_s=2) as run:
            run.log_metrics(dict(loss=1.0))
            assert run.log_artifact(b"text", "notes.txt") is None
    """)
    for training in (ending, starting):
        training.succeeds()
        assert "synod md sync" in training.stderr
    assert {each["status"] for each in lab.command("md", "sync", "--timeout", "1", status=5)} == {"waiting"}
    for replica in (1, 2):
        cluster.restart(replica, wait=False)
    wait_until(lambda: lab.md.reap() or lab.md.get(run).state == "FAILED", "the lease ends")
    assert [each["state"] for each in lab.command("md", "sync", SYNOD_ENDPOINTS="")] == ["COMPLETE"] * 2
    assert lab.command("md", "sync") == []
    assert (lab.steps(run), len(lab.outputs(run))) == ([0], 200)
    late = lab.md.by_name("synod.run", "late")
    assert (lab.steps(late), list(lab.md.files(late))) == ([0], ["notes.txt"])


class Link(socketserver.ThreadingTCPServer):
    """A TCP proxy on loopback that can be cut."""

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.target = target
        self.cut = False

    def finish_request(self, request, _address):
        with suppress(OSError), socket.create_connection(self.target) as upstream:
            threading.Thread(target=self._pump, args=(upstream, request), daemon=True).start()
            self._pump(request, upstream)

    def _pump(self, source, sink):
        with suppress(OSError):
            while (data := source.recv(65536)) and not self.cut:
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)


def test_a_run_whose_lease_expires_during_a_partition_continues_without_the_reclaim_option(tmp_path):
    lab = Workstation(tmp_path, f"local:{tmp_path / 'store'}")
    try:
        lab.md.define_type("Train", kind="execution")
        lab.md.define_type("Model")
        facts = json.loads((tmp_path / "store/address.json").read_text())
        with Link(("127.0.0.1", int(facts["address"].rpartition(":")[2]))) as link:
            threading.Thread(target=link.serve_forever, daemon=True).start()
            training = lab.start(
                STEADY.replace("typed()", "typed(ttl_s=3)"),
                SYNOD_ENDPOINTS=f"127.0.0.1:{link.server_address[1]}",
                SYNOD_TOKEN=facts["token"],
            )
            run = int(training.read_line())
            link.cut = True
            wait_until(lab.md.reap, "the lease ends")
            link.cut = False
            wait_until(lambda: lab.md.get(run).state == "RUNNING", "the run is reclaimed")
            training.resume()
            count, _ = training.read_line().split()
            training.succeeds()
            link.shutdown()
        assert (lab.md.get(run).state, lab.steps(run)) == ("COMPLETE", list(range(int(count))))
    finally:
        lab.close()
        stop_local_replica(tmp_path / "store")
