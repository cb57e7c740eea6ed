"""Class names of earlier releases."""

from .host import CatchUpReceiver, CatchUpSource, PeerHandshake

Learning = CatchUpReceiver
LessonSource = CatchUpSource
PeerGreeting = PeerHandshake
