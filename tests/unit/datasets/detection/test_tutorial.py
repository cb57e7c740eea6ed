"""Follows the how-to guide, commands and Python alike, on Gapminder's table as plotly ships it, with a few typos."""

import csv
import gzip
import re
import shlex
from importlib import resources
from pathlib import Path

import pytest
from click.testing import CliRunner

from synod.cli import main
from tests.support.docs import DOCS
from tests.support.trainings import stop_local_replica

GUIDE = (DOCS / "how-to/error-detection.md").read_text(encoding="utf-8").partition("## Evaluate")[0]


def review(name, clean):
    """Do the reader's part: answer the questions, or delete the wrong suggestions."""
    lines = list(csv.DictReader(Path(name).read_text(encoding="utf-8-sig").splitlines()))
    with Path(name).open("w", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, lines[0])
        writer.writeheader()
        for line in lines:
            right = clean[int(line["row"]) - 1][line["column"]]
            if "wrong" in line:
                writer.writerow(line | {"wrong": "no" if line["value"] == right else "yes", "right": right})
            elif line["suggestion"] == right:
                writer.writerow(line)


def run(command):
    result = CliRunner().invoke(main, shlex.split(command)[1:], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


@pytest.fixture
def endpoints(tmp_path):
    yield f"local:{tmp_path / 'store'}"
    stop_local_replica(tmp_path / "store")


@pytest.mark.heavy
def test_the_guide_leads_from_a_dirty_table_to_the_affected_model(tmp_path, monkeypatch, endpoints):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", endpoints)
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    original = gzip.decompress((resources.files("plotly") / "package_data/datasets/gapminder.csv.gz").read_bytes())
    Path("countries.csv").write_bytes(
        original.replace(b"Europe,1977", b"Eurpoe,1977", 5).replace(b",JPN,", b",JNP,", 1)
    )
    names, output = {}, ""
    for language, code in re.findall(r"```(sh|python)\n(.*?)```", GUIDE, re.DOTALL):
        if language == "python":
            exec(code, names)
            continue
        output = run(code)
        for name in re.findall(r"--(?:questions|findings) (\S+)", code):
            review(name, list(csv.DictReader(original.decode().splitlines())))
    rules, command, printed = re.findall(
        r"```text\n(# Not null.*?)```\s+```console\n\$ (.*?)\n(.*?)```", GUIDE, re.DOTALL
    )[0]
    Path("rules.txt").write_text(rules, encoding="utf-8")
    assert run(command) == printed
    affected, repaired = output.split("Used the repaired countries@1.0.1")
    assert re.findall(r"life@\w+", affected) == ["life@1", "life@production"]
    assert re.findall(r"life@\w+", repaired) == ["life@2"]
    with names["data"].open() as file:
        assert file.read() == original
    assert "Eurpoe" in run("synod data repair countries@1.0.0 --accept-above 0.9 --name other --limit 1000 --dry-run")
