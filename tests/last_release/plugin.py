"""The pytest plug-in that leaves out single tests of a release. The runner copies it beside those tests."""

import json
from pathlib import Path

import pytest


def ids_of(item):
    """Return the test's id, with and without its parameters."""
    return {item.nodeid, item.nodeid.partition("[")[0]}


@pytest.hookimpl(tryfirst=True)  # before -k and -m remove any
def pytest_collection_modifyitems(config, items):
    entries = json.loads((config.rootpath / "left_out.json").read_bytes())
    partly_collected = {Path(argument.partition("::")[0]) for argument in config.args if "::" in argument}
    collected = {item.path.relative_to(config.rootpath) for item in items} - partly_collected
    collected_ids = {each for item in items for each in ids_of(item)}
    for entry in entries:
        file = Path(entry.partition("::")[0])
        checkable = file in collected or not (config.rootpath / file).is_file()
        if checkable and entry not in collected_ids:
            message = f"{entry} is left out, but the release has no such test"
            config.hook.pytest_collectreport(report=pytest.CollectReport(entry, "failed", message, []))
    left_out = {item for item in items if not ids_of(item).isdisjoint(entries)}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
