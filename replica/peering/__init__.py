"""Pure state machines for the peer handshake, admission and state transfer, which the node and the simulator host."""
