"""Names of earlier releases, loaded only when `replica.consensus.succession` is imported (see `replica.aliases`)."""

import sys

from . import ConfigurationAgreement, HandoverState, StateHandover, agreement, decree, messages, planted, transfer

Choice = ConfigurationAgreement
Estate = HandoverState
Inheritance = StateHandover

# Without these, importing a submodule under the old path would load a second copy with distinct message classes.
_SUBMODULES = {"choice": agreement, "decree": decree, "inheritance": transfer, "messages": messages, "planted": planted}
sys.modules.update({f"replica.consensus.succession.{name}": module for name, module in _SUBMODULES.items()})
