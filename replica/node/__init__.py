"""The replica server: drives one consensus protocol over storage and transport, and serves clients and operators.

This is the only package in which the protocol, the state machine, the disk and the network meet. It imports neither the
command line, the simulator nor the gateways, and of the client only the port interface and its errors.
"""
