"""Names of earlier releases, loaded only when `replica.consensus.succession` is imported (see `replica.aliases`)."""

import sys
from importlib import import_module

from . import ConfigurationAgreement, HandoverState, StateHandover

Choice = ConfigurationAgreement
Estate = HandoverState
Inheritance = StateHandover

# Without these, importing a submodule under the old path would load a second copy with distinct message classes.
_MOVED = {"choice": "agreement", "inheritance": "transfer"}
for _name in (*_MOVED, "decree", "messages", "planted"):
    sys.modules[f"replica.consensus.succession.{_name}"] = import_module(f"{__package__}.{_MOVED.get(_name, _name)}")
