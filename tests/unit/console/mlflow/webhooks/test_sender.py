"""Deliveries over HTTPS."""

import ssl

from deploy.security.certificates import AUTHORITY, CertificateAuthority
from synod.console.mlflow.webhooks.sender import Sender
from synod.console.mlflow.webhooks.targets import Target
from synod.metadata.mlflow.api.models.events import example_event
from tests.support.webhooks import PROMOTED, SECRET, receiving


async def test_the_receivers_certificate_is_verified(tmp_path):
    CertificateAuthority(tmp_path).client("receiver", hosts=["127.0.0.1"])
    tls, event = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), example_event(PROMOTED)
    tls.load_cert_chain(tmp_path / "receiver.pem", tmp_path / "receiver.key")
    with receiving(tls) as receiver:
        refused = await Sender().send(Target(receiver.url, SECRET), "first", event, 0)
        assert "certificate verify failed" in refused.problem
        assert refused.may_retry
        assert (
            await Sender(str(tmp_path / f"{AUTHORITY}.pem")).send(Target(receiver.url, SECRET), "second", event, 0)
        ).status == 200
        assert receiver.events() == [event]
