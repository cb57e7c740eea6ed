"""Names and module paths of earlier releases; see `replica.aliases`."""

from replica.client.transport.interface import CallbackStream, ClientStream, StreamLost

Attachment = ClientStream
AttachmentLost = StreamLost
DirectAttachment = CallbackStream

MOVED = {
    "replica.client.session.gathering": "replica.client.session.batching",
    "replica.client.transport.contract": "replica.client.transport.interface",
    "replica.client.watching": "replica.client.watches",
}
RENAMED = {
    "replica.client.transport.contract": {
        "Attachment": "ClientStream",
        "AttachmentLost": "StreamLost",
        "DirectAttachment": "CallbackStream",
    },
}
