"""Typed helpers that expose the methods of components as methods of a facade."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from operator import attrgetter
from typing import Any, Concatenate, ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", bound=type)


def delegate(path: str, method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """Return a method, with the signature and docstring of ``method``, that calls it on the attribute at ``path``."""
    bound = attrgetter(f"{path}.{method.__name__}")

    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return bound(self)(*args, **kwargs)

    async def call_async(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await bound(self)(*args, **kwargs)

    wrapper: Any = call_async if inspect.iscoroutinefunction(method) else call
    return functools.update_wrapper(wrapper, method)


def facade(cls: C) -> C:
    """Give a class's wrapped methods its own names, which `help` shows and pickles of bound methods use."""
    for name, method in vars(cls).items():
        if hasattr(method, "__wrapped__"):
            method.__name__, method.__qualname__, method.__module__ = name, f"{cls.__name__}.{name}", cls.__module__
    return cls
