"""Names and module paths of earlier releases; see `replica.aliases`."""

from replica.client.transport.interface import CallbackStream, ClientStream, StreamLost

Attachment = ClientStream
AttachmentLost = StreamLost
DirectAttachment = CallbackStream

MOVED = {
    "replica.client.session.gathering": "replica.client.session.batching",
    "replica.client.sync.thread": "replica.client.sync.runner",
    "replica.client.transport.contract": "replica.client.transport.interface",
    "replica.client.watching": "replica.client.watches",
}
RENAMED = {
    "replica.client.sync.thread": {"_rebuild": "replica.client.store:_rebuild"},  # named by pickled stores
    "replica.client.transport.contract": {
        "Attachment": "ClientStream",
        "AttachmentLost": "StreamLost",
        "DirectAttachment": "CallbackStream",
    },
}
