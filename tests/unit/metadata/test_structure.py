"""The facades, and the module paths and pickles of earlier releases."""

import importlib
import inspect
import pickle
import pkgutil

import pytest

import replica.metadata
from replica.metadata import AsyncMetadata, Load, Metadata, _compat, transfer
from replica.metadata.model import Object

PICKLED_NAMES = {
    "answers": "Curve Curves History Lineage Page Summaries",
    "check": "Report",
    "errors": "AlreadyExists UnitTooLarge",
    "model": "Artifact Context Execution TypeDef",
    "picture": "NoGraphviz",
    "resuming": "Taken",
    "runs": "Output",
    "search": "Beside",
    "sync": "Metadata _rebuild",
    "tracking.blocking": "_as_worker",
    "tracking.recorder": "RunConfig",
    "tracking.records": "Begin Header",
    "tracking.run": "_as_worker",
    "tracking.worker": "RunHandle",
    "transfer.importing": "Brought",
}


@pytest.mark.parametrize("module", PICKLED_NAMES)
def test_names_in_old_pickles_still_load(module):
    for name in PICKLED_NAMES[module].split():
        assert callable(pickle.loads(f"creplica.metadata.{module}\n{name}\n.".encode()))


def test_old_names_are_the_same_objects():
    for old, new in _compat.MOVED.items():
        assert importlib.import_module(old) is importlib.import_module(new)
    assert (transfer.bring, transfer.Brought) == (transfer.import_records, transfer.ImportReport)


@pytest.mark.parametrize("facade", [AsyncMetadata, Metadata, Load])
def test_every_method_of_a_facade_has_its_own_name_and_a_docstring(facade):
    for name, method in inspect.getmembers(facade, inspect.isfunction):
        if not name.startswith("_"):
            assert method.__qualname__ == f"{facade.__name__}.{name}"
            assert method.__doc__
            assert next(iter(inspect.signature(method).parameters)) == "self"


def test_delegated_coroutines_are_coroutine_functions():
    assert inspect.iscoroutinefunction(AsyncMetadata.find)
    assert not inspect.iscoroutinefunction(AsyncMetadata.execution)


def test_only_errors_and_the_stored_objects_inherit_from_project_classes():
    for found in pkgutil.walk_packages(replica.metadata.__path__, "replica.metadata."):
        if ".examples." not in found.name:
            for _, cls in inspect.getmembers(importlib.import_module(found.name), inspect.isclass):
                if cls.__module__ == found.name and not issubclass(cls, Exception | Object):
                    assert not [base for base in cls.__mro__[1:] if base.__module__.startswith("replica.")], cls
