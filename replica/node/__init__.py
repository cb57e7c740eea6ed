"""The replica server: drives one consensus protocol over storage and transport, and serves clients and operators.

Only this package combines the protocol, the state machine, storage and the network. It imports neither the command
line, the simulator nor the gateways, and from the client only its transport interface (`Port`) and errors.
"""
