"""Typed helpers that expose the methods of components as methods of a facade."""

from __future__ import annotations

import functools
import inspect
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing
from operator import attrgetter
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from synod.metadata.model.arguments import as_tuple, needs_lookup, rows_of_frame

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", bound=type)


_REFERENCE = re.compile(r"See `(\w+)\.(\w+)`(?:\.|: (.+))")


def delegate(
    path: str,
    method: Callable[Concatenate[Any, P], R],
    *,
    refs: Sequence[str] = (),
    ref_lists: Sequence[str] = (),
    destructive: bool = False,
    of_run: bool = False,
) -> Callable[Concatenate[Any, P], R]:
    """Return a method, with the signature and docstring of ``method``, that calls it on the attribute at ``path``.

    ``refs`` names the parameters that take one reference to an object, and ``ref_lists`` those that take several. The
    facade's ``backend`` resolves any names among them to ids. All other arguments are passed on as they are.
    For a ``destructive`` method, a name that several objects share is an error, instead of meaning the newest.
    With ``of_run``, a name means a run before a model.
    """
    bound = attrgetter(f"{path}.{method.__name__}")
    references = _locate_references(method, refs, ref_lists)
    if destructive and not references:
        raise TypeError(f"{method.__qualname__} is destructive: name the parameters to guard in refs or ref_lists")

    async def resolve(self: Any, args: list[Any], kwargs: dict[str, Any]) -> list[Any]:
        async def identify(ref: Any) -> Any:
            if not needs_lookup(ref):
                return ref
            identity = await self.backend.resolver.identify(ref, kwargs.get("at"), prefer_run=of_run)
            if destructive:
                await self.backend.resolver.require_unique(ref, identity)
            return identity

        for position, name, is_list in references:
            if position >= len(args) and name not in kwargs:
                continue
            given: Any = kwargs if name in kwargs else args
            key = name if name in kwargs else position
            if not is_list:
                given[key] = await identify(given[key])
            elif isinstance(given[key], Iterable) and not isinstance(given[key], str | bytes):
                given[key] = [await identify(ref) for ref in as_tuple(rows_of_frame(given[key]), name)]
        return args

    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return bound(self)(*args, **kwargs)

    async def call_async(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await bound(self)(*await resolve(self, [*args], kwargs), **kwargs)

    async def iterate(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        async with aclosing(bound(self)(*await resolve(self, [*args], kwargs), **kwargs)) as items:
            async for item in items:
                yield item

    wrapper: Any = call_async if inspect.iscoroutinefunction(method) else call
    return functools.update_wrapper(iterate if references and inspect.isasyncgenfunction(method) else wrapper, method)


def _locate_references(
    method: Callable[..., Any], refs: Sequence[str], ref_lists: Sequence[str]
) -> list[tuple[int, str, bool]]:
    """Return each named parameter's position after ``self``, its name, and whether it takes several references."""
    named = {*refs, *ref_lists}
    if not named:
        return []
    if not (inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)):
        raise TypeError(f"{method.__qualname__} is not asynchronous, so its references cannot be resolved")
    parameters = list(inspect.signature(method).parameters)[1:]
    if unknown := named.difference(parameters):
        raise TypeError(f"{method.__qualname__} has no parameter {min(unknown)!r}")
    return [(position, name, name in ref_lists) for position, name in enumerate(parameters) if name in named]


def forward(path: str, member: Callable[[Any], R]) -> R:
    """Return a property that reads the property ``member`` of the attribute at ``path``, and has its docstring."""
    name = cast("Any", member).fget.__name__
    return cast("R", property(attrgetter(f"{path}.{name}"), doc=member.__doc__))


def facade(cls: C) -> C:
    """Give a class's wrapped methods its own names, which `help` shows and pickles of bound methods use.

    A docstring that only says "See `Class.member`" is replaced by the text that it refers to.
    """
    for name, method in vars(cls).items():
        if hasattr(method, "__wrapped__"):
            method.__name__, method.__qualname__, method.__module__ = name, f"{cls.__name__}.{name}", cls.__module__
        if inspect.isfunction(method) and (reference := _REFERENCE.fullmatch(method.__doc__ or "")):
            text = inspect.getdoc(getattr(method.__globals__[reference[1]], reference[2]))
            method.__doc__ = f"{text}\n\nWithout asyncio: {reference[3]}" if reference[3] else text
    return cls
