"""Simulated environment: the event queue in virtual time, clocks, the network and disks."""
