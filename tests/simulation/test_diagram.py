"""Tests of the timeline of a run, and of `synod simulate --html`."""

import json
import re
import shutil
import subprocess
from contextlib import suppress

import pytest
from click.testing import CliRunner

from replica.consensus.abd.planted import planted
from replica.consensus.registry import find_protocol
from replica.simulation import FaultProfile, SimulationFailure, run
from replica.simulation.diagram import render_diagram
from replica.simulation.environment.timeline import Timeline
from synod.cli import main


def data_of(page):
    return json.loads(re.search(r'type="application/json">(.*?)</script>', page).group(1))


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["raft", "epaxos", "abd"])
def test_a_timeline_changes_nothing_and_joins_each_arrival_to_its_send(protocol):
    timeline, spec = Timeline(), find_protocol(protocol)
    reports = [run(1, spec, 3, "crashes", operations=10, timeline=each) for each in (timeline, None)]
    assert reports[0].digest == reports[1].digest
    assert timeline.violation is None
    answers = [event.text for event in timeline.events if " ends ok" in event.text]
    assert {bool(re.search("ends ok from r[123]: ", answer)) for answer in answers} == {True}
    assert {"send", "receive", "role", "start", "crash", "disk", "client"} <= {event.kind for event in timeline.events}
    for arrival in (event for event in timeline.events if event.kind == "receive"):
        send = timeline.events[arrival.sent]
        assert arrival.endpoint in send.peers
        assert send.at_s < arrival.at_s


def test_equal_messages_are_told_apart():
    timeline, first, second = Timeline(), bytes(bytearray(b"beat")), bytes(bytearray(b"beat"))
    timeline.send(0.0, 1, [2], "beat", first)
    timeline.send(1.0, 1, [2], "beat", second)
    timeline.receive(2.0, 2, first)
    assert timeline.events[-1].sent == 0


def test_links_that_change_at_one_instant_are_one_event():
    timeline = Timeline()
    for now, links in ((1.0, [(1, 2), (2, 1), (-1, 2)]), (2.0, [(1, 2)]), (2.0, [])):
        timeline.set_blocked(now, links)
    assert [event.peers for event in timeline.events] == [("r1 r2", "r2 r1"), ()]


@pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
def test_the_labels_of_the_time_axis_differ_however_short_the_run():
    draw = re.search(r"^function drawOverview.*?^}", render_diagram(Timeline(), ""), re.DOTALL | re.MULTILINE)[0]
    script = f"""
        const replicas = [], events = [], violation = null, overviewX = Number;
        const $ = () => ({{ replaceChildren() {{}}, setAttribute() {{}} }});
        for (const endS of [0.00002, 0.004, 0.013, 0.04, 1, 600]) {{
            const labels = new Set(), shape = (svg, kind, attributes, text) => text && labels.add(text);
            ({draw})();
            console.log(labels.size);
        }}
    """
    drawn = subprocess.run(["node", "-e", script], capture_output=True, text=True, check=True, timeout=60)
    assert drawn.stdout.split() == ["5"] * 6


def test_text_cannot_end_the_script():
    timeline, text = Timeline(), "</script><!--<img src=x>"
    timeline.add(0.0, "r1", "note", text)
    page = render_diagram(timeline, text)
    assert "<img" not in page
    assert data_of(page)["title"] == data_of(page)["events"][0]["text"] == text


@pytest.mark.heavy
def test_the_page_of_a_failing_plug_in_ends_with_the_message_that_violates_the_check(tmp_path):
    (tmp_path / "mine.py").write_text(
        "from replica.simulation import InvariantChecker, Violation\n"
        "from replica.consensus.raft import PROTOCOL\n"
        "class NoVotes(InvariantChecker):\n"
        "    def sent(self, replica, send, epoch):\n"
        "        if type(send.message).__name__ == 'Vote': raise Violation('no votes', 'one was sent')\n"
    )
    page = tmp_path / "run.html"
    arguments = ["simulate", f"--protocol={tmp_path}/mine.py:PROTOCOL", "--witness", f"{tmp_path}/mine.py:NoVotes"]
    result = CliRunner().invoke(main, [*arguments, "--replay=1", "--shrink", f"--html={page}"])
    assert (result.exit_code, result.stdout) == (1, "")
    data = data_of(page.read_text(encoding="utf-8"))
    assert data["violation"]["text"].startswith("no votes: one was sent")
    assert (data["events"][-1]["name"], data["events"][-1]["at_s"]) == ("Vote", data["violation"]["at_s"])
    assert "--html draws one run" in CliRunner().invoke(main, [*arguments, f"--html={page}"]).output


@pytest.mark.heavy
def test_a_register_protocols_violation_is_at_the_answer_that_cannot_be_linearized():
    for seed in range(50):
        timeline = Timeline()
        with suppress(SimulationFailure):
            run(seed, planted("reader without write-back"), 3, FaultProfile(search=False), timeline=timeline)
        if timeline.violation:
            break
    client = re.search(r"client (\d+) began it", timeline.violation.text)[1]
    at_violation = [event for event in timeline.events if event.at_s == timeline.violation.at_s]
    assert any(event.endpoint == f"c{client}" and "ends ok from r" in event.text for event in at_violation)
    assert timeline.violation.at_s < timeline.events[-1].at_s
