"""What an export to MLflow decides without a server."""

import pytest
from click.testing import CliRunner

from synod.cli.md.group import md
from synod.metadata.mlflow.importer.copies.limits import fit_keys, fold


def test_names_that_mlflow_refuses_get_distinct_keys_and_are_listed():
    notes, names = [], ["recall_5", "recall@5", "recall#5", "../up", "a//b", "x" * 300, "x" * 301, "val/größe"]
    keys = fit_keys("metric", names, notes.append)
    assert [name for name in names if keys[name] == name] == ["recall_5", "val/größe"]
    assert (len(set(keys.values())), max(map(len, keys.values())), len(notes)) == (8, 250, 6)


@pytest.mark.parametrize("scheme", ["http", "postgresql"])
def test_a_url_with_a_password_is_refused_and_not_repeated(scheme):
    result = CliRunner().invoke(md, ["export", "mlflow", f"{scheme}://user:hunter2@", "--endpoints", "memory:"])
    assert (result.exit_code, "MLFLOW_TRACKING_PASSWORD" in result.output, "hunter2" in result.output) == (
        2,
        True,
        False,
    )


def test_of_names_that_mysql_takes_for_one_the_first_to_arrive_keeps_its_key():
    first = fit_keys("tag", ["k", "größe"], print, fold)
    later = fit_keys("tag", ["K", "k", "grosse", "größe"], print, fold, first.values())
    assert first.items() < later.items()
    assert len(set(map(fold, later.values()))) == 4
    assert fit_keys("tag", later, print, fold, later.values()) == later
