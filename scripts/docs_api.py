"""Griffe extension for the API reference: documents methods that are created at import time.

The blocking clients and the metadata facade derive their methods from others, so static analysis sees only assignments.
"""

import inspect
from importlib import import_module
from typing import Any

import griffe


class DerivedMethods(griffe.Extension):
    """Replaces a class attribute that is a function at run time with that function's signature and docstring."""

    def on_class_members(self, *, cls: griffe.Class, **_: Any) -> None:
        """Convert the derived methods of one class."""
        if not cls.path.startswith(("replica.client.", "synod.metadata.")) or not cls.parent.is_module:
            return
        runtime = getattr(import_module(cls.module.path), cls.name, None)
        for name, value in vars(runtime).items() if inspect.isclass(runtime) else ():
            member = cls.members.get(name)
            if name.startswith("_") or not inspect.isfunction(value):
                continue
            if member is None or not member.is_function:
                cls.set_member(name, _function(name, value, cls, member.lineno if member else None))
            elif member.docstring is None and value.__doc__:
                member.docstring = _docstring(value, member)


def _function(name: str, value: Any, cls: griffe.Class, line: int | None) -> griffe.Function:
    signature = inspect.signature(value)
    parameters = (
        griffe.Parameter(
            parameter.name,
            annotation=_annotation(parameter.annotation),
            kind=griffe.ParameterKind[parameter.kind.name.lower()],
            default=None if parameter.default is parameter.empty else repr(parameter.default),
        )
        for parameter in signature.parameters.values()
    )
    function = griffe.Function(
        name,
        parameters=griffe.Parameters(*parameters),
        returns=_annotation(signature.return_annotation),
        lineno=line or cls.endlineno,
        parent=cls,
    )
    if value.__doc__:
        function.docstring = _docstring(value, function)
    if function.returns and not cls.name.startswith("Async"):  # a blocking wrapper keeps the annotation that it wraps
        function.returns = function.returns.replace("AsyncIterator", "Iterator")
    if inspect.iscoroutinefunction(value):
        function.labels.add("async")
    return function


def _docstring(value: Any, parent: griffe.Function) -> griffe.Docstring:
    return griffe.Docstring(inspect.getdoc(value), parent=parent, parser="google", parser_options={"warnings": False})


def _annotation(annotation: Any) -> str | None:
    if annotation is inspect.Signature.empty:
        return None
    return annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
