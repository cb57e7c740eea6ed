"""Import hook that lets the tests of a release find private modules and names that have moved since.

The runner copies this file into ``sitecustomize.py``, so it also acts in the processes that the tests start. It
imports nothing of Synod before the process does.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType

REMOVED = ""
"""The new home of something that has none."""


class Removed:
    """Stands for a removed name: importing it succeeds, and only the tests that use it fail."""

    def __init__(self, place):
        self._place = place

    def __call__(self, *_arguments, **_options):
        raise NotImplementedError(f"{self._place} was removed: leave this test out")

    def __getattr__(self, name):
        if name.startswith("_"):  # pytest probes every global of a test module
            raise AttributeError(name)
        return self()


def locate(place):
    """Return the module and the name of ``MODULE:NAME``."""
    module, _, name = place.partition(":")
    return import_module(module), name


def forward_names(module, homes):
    """Forward reads and writes of the names in ``homes``, so that a patch reaches the code that uses the name."""

    class Forwarding(type(module)):
        def __getattribute__(self, name):
            if name not in homes:
                return super().__getattribute__(name)
            return getattr(*locate(homes[name])) if homes[name] else Removed(f"{self.__name__}:{name}")

        def __setattr__(self, name, value):
            if name not in homes:
                super().__setattr__(name, value)
            elif homes[name]:
                setattr(*locate(homes[name]), value)
            else:
                Removed(f"{self.__name__}:{name}")()

        def __delattr__(self, name):
            if name in homes:
                delattr(*locate(homes[name]))
            else:
                super().__delattr__(name)

    module.__class__ = Forwarding


def forwarding_method(home):
    """Return a method that calls the function ``MODULE:NAME`` with its instance."""

    def method(self, *args, **kwargs):
        function = getattr(*locate(home))
        return function(self, *args, **kwargs)

    return method


def forwarding_property(path):
    """Return a property that reads and writes the dotted ``path`` of its instance."""
    *steps, last = path.split(".")

    def owner(instance):
        for step in steps:
            instance = getattr(instance, step)
        return instance

    return property(lambda self: getattr(owner(self), last), lambda self, value: setattr(owner(self), last, value))


class Redirector:
    """The finder and loader of every module that the table ``moved`` mentions."""

    def __init__(self, moved):
        self._modules = {old: new for old, new in moved.items() if ":" not in old}
        self._names = {}
        for old, new in moved.items():
            module, _, name = old.partition(":")
            if name:
                self._names.setdefault(self._modules.get(module) or module, {})[name] = new

    def find_spec(self, name, path=None, _target=None):
        if name in self._modules:
            return ModuleSpec(name, self, is_package=True)
        spec = PathFinder.find_spec(name, path) if name in self._names else None
        if spec:
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (execute(module), self._add_names(module))
        return spec

    def create_module(self, spec):
        return ModuleType(spec.name)

    def exec_module(self, module):
        if new := self._modules[module.__name__]:
            sys.modules[module.__name__] = import_module(new)
        else:
            self._add_names(module)

    def _add_names(self, module):
        homes = self._names.get(module.__name__, {})
        forward_names(module, {name: new for name, new in homes.items() if "." not in name})
        for name, path in homes.items():
            if "." in name:
                owner, attribute = name.split(".")
                member = forwarding_method(path) if ":" in path else forwarding_property(path)
                setattr(getattr(module, owner), attribute, member)


def install(moved):
    sys.meta_path.insert(0, Redirector(moved))
