"""Random seeds pass, replay exactly, and find the planted bugs."""

import os
import re
import shlex
import subprocess

import pytest

from tests.support.marks import slow
from tests.support.nightly import within_budget

from .command import replay_command, run_with_bug
from .plan import PROTOCOLS
from .planted import BUGS
from .scripted import COMMAND, ROOT, require_linux, simulate

NIGHTLY_SEEDS = 5000
SHARD_SEEDS = 50
SEARCH_SEEDS = 60

NIGHTLY_BUGS = {"wait_for_an_apply_does_not_move", "moved_call_forgets_its_login", "moved_transaction_is_repeated"}
"""Finding these takes several long seeds, and `test_moves` has a scripted test of each."""


def check_seed(seed, **options):
    result = simulate(run_with_bug, seed=seed, **options)
    assert result["violation"] is None, f"{result['violation']}\nreplay: {replay_command(seed, options)}"
    assert result["faults"]
    return result


def run_command(*words):
    require_linux()
    return subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)


def test_the_default_protocol_keeps_the_guarantees():
    assert check_seed(0)["protocol"] == "multipaxos"


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(1, len(PROTOCOLS)))
def test_each_other_protocol_keeps_the_guarantees(seed):
    assert check_seed(seed, seconds=4)["protocol"] == PROTOCOLS[seed]


@pytest.mark.slow
@pytest.mark.parametrize("offset", range(0, NIGHTLY_SEEDS, SHARD_SEEDS))
def test_new_seeds_every_night(offset):
    first = int(os.environ.get("NIGHT", "0")) * NIGHTLY_SEEDS + offset
    for seed in within_budget(range(first, first + SHARD_SEEDS)):
        check_seed(seed)


@pytest.mark.slow
def test_twenty_seeds_have_the_same_digests_in_another_interpreter():
    printed = re.findall(r"digest=(\w+)", run_command(*COMMAND, "0:20").stdout)
    assert printed == [check_seed(seed)["digest"] for seed in range(20)]
    assert len(set(printed)) == 20


@pytest.mark.heavy
def test_a_failure_prints_a_command_that_replays_it_with_the_logs():
    options = "--plant transaction_is_split --workloads Transfers --seconds 1 --faults crash --operations="
    failed = run_command(*COMMAND, "1", *options.split())
    replayed = run_command(*shlex.split(re.search(r"replay: (.*)", failed.stdout)[1]))
    assert failed.returncode == replayed.returncode == 1
    for expected in (re.search(r"FAILED .* digest=\w+", failed.stdout)[0], "FAULT crash", "info: epoch entered"):
        assert expected in replayed.stdout


@pytest.mark.heavy
@pytest.mark.parametrize("name", [slow(name) if name in NIGHTLY_BUGS else name for name in BUGS])
def test_random_seeds_find_a_planted_bug(name):
    results = (simulate(run_with_bug, seed=seed, plant=name, **BUGS[name].focus) for seed in range(SEARCH_SEEDS))
    assert any(result["violation"] and result["violation"][0] in BUGS[name].checks for result in results)
