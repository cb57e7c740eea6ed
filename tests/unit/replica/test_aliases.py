"""Tests that the names of earlier releases lead to today's objects."""

import importlib
import subprocess
import sys

import pytest

from replica.consensus import interface
from replica.transport.host import TransportHost, catch_up_callback, handshake_callback


def test_both_paths_of_a_benchmark_module_load_one_module():
    assert importlib.import_module("bench.faults") is importlib.import_module("bench.runs.faults")


def test_a_moved_program_runs_under_its_old_path():
    assert "usage:" in subprocess.check_output([sys.executable, "-m", "bench.micro_log", "--help"], text=True)


@pytest.mark.heavy
def test_a_moved_module_of_deploy_needs_no_import_of_its_own():
    program = "import deploy; print(deploy.members.Members.__name__, hasattr(deploy, 'missing'))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "Members False\n"


def test_a_protocol_may_reject_by_the_old_name():
    assert interface.RejectRead is interface.RejectRequest


@pytest.mark.parametrize("base", [object, TransportHost])
@pytest.mark.parametrize(
    ("callback", "name"),
    [
        (handshake_callback, "check_handshake"),
        (handshake_callback, "greeted"),
        (catch_up_callback, "open_catch_up"),
        (catch_up_callback, "open_lesson"),
    ],
)
async def test_a_transport_host_may_implement_either_name(base, callback, name):
    async def echo(_self, request):
        return request

    host = type("Host", (base,), {name: echo})()
    assert await callback(host)("request") == "request"
