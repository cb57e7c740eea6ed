"""Tests that each command imports only the core's dependencies and those of the extra that its page names."""

import inspect
import re
from collections import defaultdict
from functools import cache
from importlib import metadata
from pathlib import Path

import click
import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from synod.cli import main
from tests.support.imports import ImportGraph

ROOT = Path(__file__).resolve().parents[3]

COMMANDS = {
    "synod advise": ("bench", "benchmarks"),
    "synod bench": ("bench", "benchmarks"),
    "synod console": ("console", "console"),
    "synod data check": ("detection", "error-detection"),
    "synod data diff": ("data", "explore-data"),
    "synod data profile": ("data", "explore-data"),
    "synod data evaluate": ("detection", "error-detection"),
    "synod data publish": ("data", "datasets"),
    "synod data read": ("data", "datasets"),
    "synod data repair": ("data,detection", "error-detection"),
    "synod demo": ("console", "console"),
    "synod model": ("bench", "benchmarks"),
}
"""The extra of a command or group, and the page that names it. All other commands need none."""

FEATURES = {
    "synod.console.artifacts.s3:": ("data", "datasets"),
    "synod.console.pages.data:_read_data": ("data", "explore-data"),
    "synod.cli.datasets.sql_checks:": ("data", "check-data"),
    "synod.console.auth.identity_provider:": ("oidc", "single-sign-on"),
    "replica.node.clients.id_tokens:": ("oidc", "single-sign-on"),
    "replica.verification.jepsen:": ("jepsen", "check-a-history"),
    "replica.system.dask_pool:DaskPool": ("dask", "many-hosts"),
    "synod.datasets.content.data:Data": ("data", "datasets"),
    "synod.filestore.file_store:_put": ("data", "datasets"),
    "replica.gateways.etcd.http1:": ("etcd", "etcd"),
    "synod.metadata.query.rendering.run_frame:to_run_frame": ("data", "tracking"),
    "synod.metadata.mlflow.exporter.job:": ("mlflow", "leave-for-mlflow"),
    "synod.metadata.tracking.artifacts.images:_to_pixels": ("data", "media"),
    "synod.metadata.tracking.artifacts.images:to_array": ("data", "media"),
    "synod.metadata.tracking.artifacts.media:encode_histogram": ("data", "media"),
    "synod.metadata.mlflow.importer.postgresql:": ("postgresql", "import"),
    "synod.metadata.transfer.parquet:": ("data", "import"),
    "synod.metadata.transfer.tensorboard.job:": ("tensorboard", "media"),
}
"""The same for code that only an option or a kind of input reaches."""

distributions_of = cache(metadata.packages_distributions)


@cache
def installed_with(distribution, *extras):
    """Return the distributions that installing one with these extras brings, itself included."""
    installed = {canonicalize_name(distribution)}
    try:
        requirements = metadata.requires(distribution) or ()
    except metadata.PackageNotFoundError:
        return installed
    for requirement in map(Requirement, requirements):
        if not requirement.marker or any(requirement.marker.evaluate({"extra": extra}) for extra in ("", *extras)):
            installed |= installed_with(requirement.name, *requirement.extras)
    return installed


def callbacks(command=main, path="synod"):
    """Yield the command line, module and top-level function of every command and group."""
    function = inspect.unwrap(command.callback)
    yield path, function.__module__, function.__qualname__.partition(".")[0]
    context = click.Context(command)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from callbacks(command.get_command(context, name), f"{path} {name}")


@pytest.mark.timeout(600)
@pytest.mark.heavy
def test_every_command_needs_only_its_extra():
    graph, missing = ImportGraph(ROOT), {}
    commands_by_extras = defaultdict(list)
    for path, module, function in callbacks():
        extras = [extra for prefix, (extra, _) in COMMANDS.items() if f"{path} ".startswith(f"{prefix} ")]
        extras = [each for extra in extras for each in extra.split(",")]
        commands_by_extras[tuple(extras)].append((module, function))
    for extras, commands in commands_by_extras.items():
        skipped = tuple(feature for feature, (extra, _) in FEATURES.items() if extra not in extras)
        packages = graph.third_party(commands, skipped)
        assert "click" in packages, extras
        for package, chain in packages.items():
            providers = map(canonicalize_name, distributions_of().get(package, [package]))
            if installed_with("synod", *extras).isdisjoint(providers):
                missing.setdefault(package, f"with the extras {extras}: {chain}")
    assert not missing, "\n".join(missing.values())


def test_the_pages_name_the_extras():
    for extras, page in (*COMMANDS.values(), *FEATURES.values()):
        text = (ROOT / f"docs/how-to/{page}.md").read_text(encoding="utf-8").replace("](../reference/extras.md)", "")
        for extra in extras.split(","):
            assert re.search(rf"extras?\s(?:`\w+`\sand\s)?`{extra}`|`{extra}`\sextra", text), (extra, page)


def test_a_lazy_import_through_another_package_is_found(tmp_path):
    sources = {
        "cli.py": "from app import table\ndef export(): table.write()\ndef show(): table.optional()",
        "app/__init__.py": "",
        "app/table.py": "def write(): from .heavy.text import escape\ndef optional():\n with extra('a'): import arrow",
        "app/heavy/__init__.py": "with extra('heavy'): import fuzzy",
        "app/heavy/text.py": "import re\ndef escape(): pass",
    }
    (tmp_path / "app/heavy").mkdir(parents=True)
    for name, source in sources.items():
        (tmp_path / name).write_text(source)
    graph = ImportGraph(tmp_path)
    assert list(graph.third_party([("cli", "export")])) == ["fuzzy"]
    assert graph.third_party([("cli", "show")]) == {}
