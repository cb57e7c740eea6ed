"""Tests that ports written for earlier releases can still import the names they use."""

from importlib import import_module

import pytest

from replica.client import port


@pytest.mark.parametrize("module", ["replica.client.port", "replica.client.transport.contract"])
def test_the_released_names_of_the_port_interface_are_aliases(module):
    released = import_module(module)
    assert released.Attachment is port.ClientStream
    assert released.AttachmentLost is port.StreamLost
    assert released.DirectAttachment is port.CallbackStream
