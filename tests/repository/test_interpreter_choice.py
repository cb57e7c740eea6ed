"""`make` chooses an interpreter for which it can install Synod, or says in one line what is missing."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

# Runs the Makefile's checks as another version of Python on x86-64 Linux, and fails to create an environment.
INTERPRETER = """
import os, platform, runpy, subprocess, sys, sysconfig
sysconfig.get_config_vars()
sys.version_info, sys.platform, platform.machine = (3, {minor}, 0), "linux", lambda: "x86_64"
sys.modules["ensurepip"] = sys.modules["venv"] = sys
match sys.argv[1:]:
    case ["-c", program]: exec(program)
    case [script]: runpy.run_path(script, run_name="__main__")
    case _: sys.exit(1)
"""


def make_demo(directory, minor_versions, compiler, *arguments):
    for name, minor in minor_versions.items():
        (directory / f"{name}.py").write_text(INTERPRETER.format(minor=minor))
        (directory / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" -S "$0.py" "$@"')
        (directory / name).chmod(0o755)
    command = [shutil.which("make"), "demo", f"VENV={directory}/venv", *arguments]
    environment = {"PATH": str(directory), "CC": shutil.which(compiler) or compiler}
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("compiler", "chosen"), [("true", "python3"), ("false", "python3.13"), ("absent", "python3.13")]
)
def test_an_interpreter_without_wheels_is_chosen_only_beside_a_working_compiler(tmp_path, compiler, chosen):
    done = make_demo(tmp_path, {"python3": 15, "python3.13": 13}, compiler)
    assert done.stdout == f"Creating {tmp_path}/venv with {chosen}\n"


@pytest.mark.parametrize(
    ("minor_versions", "arguments", "advice"),
    [
        ({"python3": 10, "python3.15": 15}, [], "apt install gcc"),
        ({"python3": 13, "python3.15": 15}, ["PYTHON=python3.15"], "apt install gcc"),
        ({"python3": 10}, [], "needs Python 3.11 or later"),
    ],
)
def test_one_line_says_what_to_install_before_anything_is_created(tmp_path, minor_versions, arguments, advice):
    done = make_demo(tmp_path, minor_versions, "absent", *arguments)
    line, _from_make = done.stderr.splitlines()
    assert advice in line
    assert (done.returncode, done.stdout) == (2, "")
