"""An interactive session that ends with a run unfinished: its last statement decides the run's state."""

import os
import re
import subprocess
import sys

import pytest

import synod
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run
from tests.support.trainings import TIMEOUT_S

pytestmark = pytest.mark.heavy

START = "import synod; run = synod.start_run(offline=True, endpoints='memory:')"
CRASH = "raise MemoryError('batch')"
FAILED, COMPLETE = ("FAILED", "MemoryError: batch"), ("COMPLETE", "")

KERNEL = """
import os, sys
from jupyter_client.manager import KernelManager

os.chdir(os.environ["HOME"])
manager = KernelManager(transport="ipc", ip="kernel", shutdown_wait_time=120)
manager.start_kernel()
client = manager.client()
try:
    client.start_channels()
    client.wait_for_ready()
    for cell in sys.argv[1:]:
        client.execute(cell, reply=True, stop_on_error=False)
    client.execute_interactive("'an editor lists the variables'", store_history=False)
    manager.restart_kernel()
finally:
    client.stop_channels()
    manager.shutdown_kernel(now=True)
"""


def result_of(directory, arguments, typed=""):
    environment = os.environ | {"HOME": str(directory), "SYNOD_SPOOL": str(directory / "spool")}
    subprocess.run([sys.executable, *arguments], input=typed, text=True, env=environment, timeout=TIMEOUT_S, check=True)
    (spooled,) = spooled_runs([directory / "spool"])
    with synod.connect("memory:") as store:
        store.call(lambda inner: upload_run(synod.AsyncMetadata(inner).backend, spooled))
        run = synod.Metadata(store).get(spooled.id)
    return run.state, run.error


@pytest.mark.parametrize(
    ("lines", "expected"), [([START, CRASH, "", "exit()"], FAILED), ([START, CRASH, "x = 1"], COMPLETE)]
)
def test_pythons_prompt_is_closed(tmp_path, lines, expected):
    assert result_of(tmp_path, ["-i"], "\n".join([*lines, ""])) == expected


@pytest.mark.parametrize(
    ("cells", "expected"),
    [
        ([START, CRASH], FAILED),
        pytest.param([f"{START}; {CRASH}", ""], FAILED, marks=pytest.mark.slow),
        pytest.param([START, CRASH, "x = 1"], COMPLETE, marks=pytest.mark.slow),
        pytest.param([CRASH, START], COMPLETE, marks=pytest.mark.slow),
        pytest.param([START, "raise KeyboardInterrupt"], ("CANCELED", "KeyboardInterrupt: "), marks=pytest.mark.slow),
    ],
)
def test_a_kernel_is_restarted(tmp_path, cells, expected):
    assert result_of(tmp_path, ["-c", KERNEL, *cells]) == expected


@pytest.mark.slow
def test_a_notebook_shows_the_link_and_its_output_is_captured(tmp_path, monkeypatch):
    start = START.replace("True", "True, capture_output=True")
    cells = [
        "from IPython.utils.capture import capture_output",
        f"with capture_output(stdout=False, stderr=False) as shown: {start}",
        "print('in a later cell')",
        """assert f'<a href="{run.url}"' in shown.outputs[0].data["text/html"]""",
    ]
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "artifacts"))
    assert result_of(tmp_path, ["-c", KERNEL, *cells]) == COMPLETE
    assert [file.read_text() for file in (tmp_path / "artifacts").rglob("*.log")] == ["in a later cell\n"]


SHELL = """
import sys
from IPython.core.interactiveshell import InteractiveShell

for cell in sys.argv[1:]:
    InteractiveShell.instance().run_cell(cell, store_history=True)
"""


@pytest.mark.parametrize(
    "session", [pytest.param(SHELL, id="shell"), pytest.param(KERNEL, id="kernel", marks=pytest.mark.slow)]
)
def test_output_and_errors_belong_to_the_runs_of_the_newest_cell_that_used_one(tmp_path, monkeypatch, session):
    variables = {"HOME": tmp_path, "SYNOD_HOME": tmp_path, "SYNOD_ENDPOINTS": f"file:{tmp_path}/store"}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    cells = [
        f"import logging, synod; logging.basicConfig(filename={str(tmp_path / 'warnings')!r})",
        "a = synod.start_run('a', capture_output=True); print('<1>')",
        "print('<2>')",
        "print('<3>'); b = synod.start_run('b', capture_output=True); print('<4>')",
        "print('<5>'); a.log({'loss': 1.0})",
        "c = synod.start_run('c', capture_output=True, parent=b); print('<6>'); b.log({'loss': 1.0})",
        "print('<7' + '>'); a_typo",
    ]
    subprocess.run([sys.executable, "-c", session, *cells], timeout=TIMEOUT_S, check=True)
    with synod.connect() as store:
        runs = {run.name: run for run in synod.Metadata(store).find("synod.run")}
    found = {name: (run.state, "".join(re.findall(r"<(\d)>", synod.logs(run)))) for name, run in runs.items()}
    assert found == {"a": ("COMPLETE", "125"), "b": ("FAILED", "467"), "c": ("FAILED", "67")}
    assert (tmp_path / "warnings").read_text().count("of an earlier cell is still running") == 1


def test_a_cell_that_raised_and_is_run_again_leaves_no_complete_run_behind(tmp_path, monkeypatch):
    variables = {"HOME": tmp_path, "SYNOD_HOME": tmp_path, "SYNOD_ENDPOINTS": f"file:{tmp_path}/store"}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    cells = ["import synod", f"synod.start_run('crashed'); {CRASH}", "synod.start_run('repeated')"]
    subprocess.run([sys.executable, "-c", SHELL, *cells], timeout=TIMEOUT_S, check=True)
    assert [synod.get_run(name).state for name in ("crashed", "repeated")] == ["CANCELED", "COMPLETE"]
