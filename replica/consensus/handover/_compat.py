"""Names of earlier releases, loaded only when `replica.consensus.succession` is imported (see `replica.aliases`)."""

import sys
from importlib import import_module

from . import ConfigurationAgreement, HandoverState, StateHandover

Choice = ConfigurationAgreement
Estate = HandoverState
Inheritance = StateHandover

# Without these, importing a submodule under the old path would load a second copy with distinct message classes.
for _old, _new in (
    ("choice", "agreement"),
    ("inheritance", "transfer"),
    ("decree", "decree"),
    ("messages", "messages"),
    ("planted", "planted"),
):
    sys.modules[f"replica.consensus.succession.{_old}"] = import_module(f"{__package__}.{_new}")
