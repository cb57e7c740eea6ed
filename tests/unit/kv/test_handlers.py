"""Names each file in which a new key-value operation was forgotten.

Most handlers have a default case, such as "this does not write", so the type checker cannot see that one is missing.
"""

import ast
from pathlib import Path
from typing import get_args

import pytest

from replica.kv import operations as kv

ROOT = Path(__file__).parents[3]

HANDLERS = {
    # Evaluation, permissions and feature levels
    "replica/kv/evaluation.py": (),
    "replica/kv/batches.py": (),
    "replica/kv/auth/rights.py": (),
    "replica/kv/features.py": (),
    "replica/node/clients/descriptions.py": (kv.Put, kv.Get, kv.Delete, kv.Add),
    # Protocols that order by key
    "replica/kv/objects/supported_operations.py": (),
    "replica/kv/objects/evaluation.py": (kv.DeleteRange,),
    "replica/kv/objects/batch_split.py": (kv.Range, kv.DeleteRange),
    "replica/kv/objects/execution.py": (kv.Get, kv.Range, kv.DeleteRange),
    "replica/kv/objects/registers.py": (kv.Add, kv.Range, kv.DeleteRange),
    # The client and the command line
    "replica/client/store.py": (),
    "replica/client/text_operations.py": (),
    "replica/client/transaction.py": (kv.Range,),
    "synod/cli/txn.py": (),
    "replica/client/__init__.py": (),
    "synod/__init__.py": (),
    # Histories and their checker, which has classes of the same names
    "replica/kv/transcript.py": (),
    "replica/verification/operations.py": (),
    "replica/verification/semantics.py": (),
    "replica/verification/projection.py": (),
    "replica/verification/key_facts.py": (kv.DeleteRange,),
    "replica/verification/keyvalue.py": (kv.Add, kv.Delete, kv.DeleteRange),
    "replica/verification/repair.py": (kv.Get, kv.Range, kv.Delete, kv.DeleteRange),
    "replica/verification/write_schedule.py": (kv.Add, kv.Get, kv.Range, kv.Delete, kv.DeleteRange),
    # The simulator
    "replica/simulation/workload/client.py": (),
    "replica/simulation/workload/history_export.py": (kv.Add, kv.Range, kv.DeleteRange),
    "replica/simulation/oracles/total_order_model.py": (),
    "replica/simulation/oracles/per_key_model.py": (kv.DeleteRange,),
    "replica/simulation/oracles/per_object.py": (kv.Put, kv.Add, kv.Delete, kv.DeleteRange),
    "replica/simulation/oracles/convergence.py": (kv.Add, kv.Range, kv.DeleteRange),
    "replica/simulation/oracles/registers.py": (kv.Add, kv.Delete, kv.Range, kv.DeleteRange),
}
"""The files that handle operations on keys, each with the operations that never reach it or fit its default case."""


def defined_operations():
    classes = (each for each in vars(kv).values() if isinstance(each, type) and issubclass(each, kv.Operation))
    return {each for each in classes if each.__struct_config__.tag is not None}


def names_used(path):
    """Return the names that a module uses or exports. An import, a comment or a docstring does not count."""
    names = set()
    for node in ast.walk(ast.parse((ROOT / path).read_bytes())):
        match node:
            case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Constant(value=str(name)):
                names.add(name)
    return names


def test_every_operation_can_be_decoded():
    assert defined_operations() == set(get_args(kv.AnyOperation))


@pytest.mark.parametrize("path", HANDLERS)
def test_every_operation_on_keys_is_handled(path):
    with_key = {each for each in defined_operations() if "key" in each.__struct_fields__}
    on_keys = with_key.difference(get_args(kv.AuthOperation | kv.LeaseOperation)).union(get_args(kv.Simple))
    forgotten = {each.__name__ for each in on_keys.difference(HANDLERS[path])} - names_used(path)
    assert not forgotten, f"handle {', '.join(sorted(forgotten))} in {path}, or exempt it in HANDLERS"
