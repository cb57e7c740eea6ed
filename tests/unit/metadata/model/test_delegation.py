"""A facade resolves the parameters that `delegate` names, however they are annotated."""

import ast
import inspect
import re
from operator import attrgetter
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from synod.metadata import store
from synod.metadata.maintenance import bulk_load
from synod.metadata.model.delegation import delegate

RESOLVED_BY_THE_METHOD = {"AliasStore.alias": {"ref", "if_current"}, "PromotionStore.rollback": {"if_current"}}


class Component:
    async def link(self, source, note, targets=()):
        return source, note, targets

    def describe(self, source):
        return source


@pytest.mark.parametrize(("destructive", "guarded"), [(False, []), (True, [("first", 1), ("second", 2)])])
async def test_the_named_parameters_are_resolved_and_guarded(destructive, guarded):
    resolver = AsyncMock()
    resolver.identify.side_effect = lambda name, _at, **_: {"first": 1, "second": 2}[name]
    facade = SimpleNamespace(component=Component(), backend=SimpleNamespace(resolver=resolver))
    link = delegate("component", Component.link, refs=["source"], ref_lists=["targets"], destructive=destructive)
    assert await link(facade, "first", "first", targets=["second"]) == (1, "first", [2])
    assert [call.args for call in resolver.require_unique.await_args_list] == guarded


@pytest.mark.parametrize(
    ("method", "options", "message"),
    [
        (Component.link, {"refs": ["renamed"]}, "has no parameter 'renamed'"),
        (Component.link, {"destructive": True}, "name the parameters to guard"),
        (Component.describe, {"refs": ["source"]}, "is not asynchronous"),
    ],
)
def test_a_declaration_without_effect_is_an_error(method, options, message):
    with pytest.raises(TypeError, match=message):
        delegate("component", method, **options)


@pytest.mark.parametrize("module", [store, bulk_load])
def test_no_facade_forgets_a_reference(module):
    nodes = ast.walk(ast.parse(inspect.getsource(module)))
    calls = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == "delegate"]
    assert calls
    for call in calls:
        name = ast.unparse(call.args[1])
        method = attrgetter(name)(module)
        if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
            options = {keyword.arg: ast.literal_eval(keyword.value) for keyword in call.keywords}
            resolved = {*options.get("refs", ()), *options.get("ref_lists", ()), *RESOLVED_BY_THE_METHOD.get(name, ())}
            parameters = inspect.signature(method).parameters.values()
            assert {each.name for each in parameters if re.search(r"\bRef\b", str(each.annotation))} <= resolved, name
