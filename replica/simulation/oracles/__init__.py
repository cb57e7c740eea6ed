"""Test oracles: protocol-independent checks of decisions, replica states and client results."""
