"""The syntax ``ASSET@SUFFIX``, and that one module parses it."""

import re
from pathlib import Path

import pytest

from replica.text.asset_names import looks_like_version, part_name, rename_asset, split_name, without_version

ROOT = Path(__file__).resolve().parents[3]

PARSER = re.compile(r"""\.r?(?:partition|split|find|index)\(["']@["']|\bre\.\w+\(\s*r?f?"[^"\n]*@""")

OTHER_SYNTAXES = {
    "bench/shaping.py": "REGION@ADDRESS",
    "replica/backup/online.py": "PASSWORD@HOST",
    "replica/gateways/etcd/administration.py": "PASSWORD@HOST",
    "synod/filestore/http_proxy.py": "PASSWORD@HOST",
    "synod/cli/arguments.py": "PASSWORD@HOST",
    "synod/cli/md/mlflow_export.py": "PASSWORD@HOST",
    "replica/node/config/loading.py": "ADDRESS@REGION",
    "synod/metadata/tracking/capture/output_text.py": "a terminal's escape sequences",
    "synod/metadata/model/redaction.py": "PASSWORD@HOST",
    "synod/metadata/mlflow/importer/pipeline.py": "PASSWORD@HOST",
    "synod/metadata/mlflow/importer/postgresql_url.py": "PASSWORD@HOST",
}


@pytest.mark.parametrize(
    ("text", "parts", "renamed", "part", "series", "is_version"),
    [
        ("net@3", ("net", "3"), "new@3", "net", "net", True),
        ("net@1.2.0", ("net", "1.2.0"), "new@1.2.0", "net", "net", True),
        ("net@draft-7", ("net", "draft-7"), "new@draft-7", "net", "net", False),
        ("net@latest", ("net", "latest"), "new@latest", "net", "net@latest", True),
        ("net@best", ("net", "best"), "new@best", "net", "net@best", False),
        ("net@eu@3", ("net@eu", "3"), "net@eu@3", "net", "net@eu", True),
        ("net@", ("net", ""), "new@", "net", "net@", False),
        ("net", ("", "net"), "net", "net", "net", False),
        ("@3", ("", "3"), "@3", "", "", False),
        ("3", ("", "3"), "3", "3", "3", False),
    ],
)
def test_a_name_is_taken_apart(text, *, parts, renamed, part, series, is_version):
    assert split_name(text) == parts
    assert rename_asset(text, {"net": "new"}) == renamed
    assert part_name(text) == part
    assert without_version(text) == series
    assert looks_like_version(text) == is_version


@pytest.mark.heavy
def test_one_module_parses_the_names_of_versions_and_aliases():
    sources = [path for package in ("replica", "deploy", "bench", "synod") for path in (ROOT / package).rglob("*.py")]
    sources += [path for package in ("replica", "synod") for path in (ROOT / package).rglob("*.html")]
    parsers = {path.relative_to(ROOT).as_posix() for path in sources if PARSER.search(path.read_text(encoding="utf-8"))}
    assert parsers - OTHER_SYNTAXES.keys() == {"replica/text/asset_names.py"}
