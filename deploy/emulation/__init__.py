"""Emulation of wide-area networks and slow disks: topologies, netem scripts, measured round trips and disk faults."""
