"""Tests of the export to outside checkers, read back with an independent EDN parser."""

import shutil
import subprocess

import edn_format
import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from replica.consensus.multipaxos import PROTOCOL
from replica.simulation import run
from replica.verification import Header, Recorder, Verdict, check, write_history
from replica.verification.edn import jepsen_lines, knossos_files, porcupine_lines
from replica.verification.projection import project
from synod.cli.check import check_history


def parsed(lines):
    maps = edn_format.loads_all("".join(lines))
    return [{name.name: getattr(value, "name", value) for name, value in each.items()} for each in maps]


def verdict_of(lines):
    """Check exported lines as Jepsen does: by line order alone, with one register per key."""
    recorder, outstanding, crashed = Recorder(Header(model="cas-register")), {}, set()
    for time, op in enumerate(parsed(lines)):
        process, (key, value) = op["process"], op["value"]
        assert op["index"] == time
        if op["type"] == "invoke":
            assert process not in outstanding
            assert process not in crashed
            arguments = {"write": {"value": value}, "read": {}}.get(op["f"])
            arguments = {"from": value[0], "to": value[1]} if arguments is None else arguments
            outstanding[process] = recorder.invoke(process, op["f"], time, key=key, arguments=arguments)
        elif op["type"] == "ok":
            assert value is not None, "Knossos would let this read match anything"
            result = {"read": {"value": value}, "write": {}, "cas": {"succeeded": True}}[op["f"]]
            recorder.ok(outstanding.pop(process), time, result)
        elif op["type"] == "fail":
            recorder.fail(outstanding.pop(process), time)
        else:
            recorder.unknown(outstanding.pop(process), time)
            crashed.add(process)
    assert not outstanding
    return check(recorder.history()).verdict


def write_then_read(seen, key="x"):
    """Return a history in which a read follows a completed write of "1" and an uncertain one of "2"."""
    recorder = Recorder(Header(model="kv"))
    recorder.ok(recorder.invoke("a", "put", 0.0, key=key, arguments={"value": "1"}), 1.0, {})
    recorder.invoke("a", "put", 1.5, key=key, arguments={"value": "2"})
    recorder.ok(recorder.invoke("a", "get", 2.0, key=key), 3.0, {"item": seen and {"value": seen}})
    return recorder.history()


def test_a_simulated_history_with_faults_and_every_kind_of_operation_stays_linearizable():
    recorder = Recorder(Header(model="kv"))
    run(3, PROTOCOL, 3, operations=150, recorder=recorder)
    accesses = project(recorder.history(), "kv").accesses
    assert {"put", "get", "transaction", "range"} <= {access.source.operation for access in accesses}
    assert verdict_of(jepsen_lines(accesses)) is Verdict.OK


@pytest.mark.parametrize(("seen", "verdict"), [("1", Verdict.OK), ("2", Verdict.OK), (None, Verdict.VIOLATION)])
def test_a_lost_write_stays_a_violation_and_an_unknown_outcome_stays_open(seen, verdict):
    assert verdict_of(jepsen_lines(project(write_then_read(seen), "kv").accesses)) is verdict


def test_a_compare_and_set_keeps_its_outcome():
    recorder = Recorder(Header(model="cas-register"))
    for time, (old, succeeded) in enumerate([(None, True), (None, False)]):
        swap = recorder.invoke("a", "cas", time, arguments={"from": old, "to": "new"})
        recorder.ok(swap, time + 0.5, {"succeeded": succeeded})
    ((_, lines),) = knossos_files(project(recorder.history(), "cas-register").accesses)
    completions = [(op["type"], op["f"], op["value"]) for op in parsed(lines) if op["type"] != "invoke"]
    assert completions == [("ok", "write", 0), ("ok", "cas", [0, 1]), ("fail", "cas", [0, 1])]


def test_porcupines_log_leaves_an_unknown_outcome_pending():
    assert list(porcupine_lines(project(write_then_read(None), "kv").accesses)) == [
        '{:process 0, :type :invoke, :f :put, :key "x", :value "1"}\n',
        '{:process 0, :type :ok, :f :put, :key "x", :value "1"}\n',
        '{:process 0, :type :invoke, :f :put, :key "x", :value "2"}\n',
        '{:process 1, :type :invoke, :f :get, :key "x", :value nil}\n',
        '{:process 1, :type :ok, :f :get, :key "x", :value ""}\n',
    ]


@pytest.mark.heavy
@settings(max_examples=30, deadline=None)
@given(st.binary(min_size=1, max_size=12))
def test_any_key_stays_text(key):
    text = key.decode("latin-1")
    assert {op["value"][0] for op in parsed(jepsen_lines(project(write_then_read("1", text), "kv").accesses))} == {text}


def export(tmp_path, *arguments, key="x"):
    write_history(write_then_read("1", key), tmp_path / "history.jsonl")
    return CliRunner().invoke(check_history, [str(tmp_path / "history.jsonl"), *map(str, arguments)])


def test_the_command_exports_beside_its_verdict_and_overwrites_no_history(tmp_path):
    arguments = ("--edn", tmp_path / "keys", "--edn-for", "knossos")
    assert "3 register operations on 1 key " in export(tmp_path, *arguments).stderr
    assert len(parsed((tmp_path / "keys" / "000000.edn").read_text())) == 8
    assert export(tmp_path, *arguments).exit_code == 2
    assert export(tmp_path, "--edn", tmp_path / "history.jsonl").exit_code == 2


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("clojure"), reason="Clojure is not installed")
def test_clojure_reads_the_export(tmp_path):
    assert export(tmp_path, "--edn", tmp_path / "history.edn", key="".join(map(chr, range(256)))).exit_code == 0
    program = """(require 'clojure.edn)
        (let [ops (clojure.edn/read-string (str "[" (slurp "history.edn") "]"))]
          (prn (count ops) (= (range 256) (map int (first (:value (last ops)))))))"""
    done = subprocess.run(["clojure", "-e", program], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["8", "true"]
