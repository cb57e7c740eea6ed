"""A real S3 server on loopback: SeaweedFS."""

import os
import shutil
import subprocess
from contextlib import contextmanager
from importlib.util import find_spec

import pytest

from deploy.drivers.base import free_ports
from tests.support.trainings import wait_until

BUCKET = "models"


def s3_client(url):
    """Return a boto client of the server at ``url``, which does not retry."""
    from botocore.config import Config
    from botocore.session import Session

    return Session().create_client("s3", endpoint_url=url, config=Config(retries={"max_attempts": 0}, proxies={}))


@contextmanager
def s3_server(directory, host="127.0.0.1"):
    """Run a server with the empty bucket `BUCKET`, and yield its URL. It accepts the keys in the environment."""
    if shutil.which("weed") is None or find_spec("s3fs") is None:
        pytest.skip("needs SeaweedFS and s3fs: run `make peers`")
    from botocore.exceptions import BotoCoreError, ClientError

    flags = [f"{service}.port{api}" for service in ("master", "volume", "filer", "s3") for api in ("", ".grpc")]
    ports = dict(zip(flags, free_ports(len(flags)), strict=True))
    command = ["weed", "-logtostderr", "server", "-s3", "-dir=.", f"-ip={host}", "-master.telemetry=false"]
    command += ["-master.peers=none", "-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0"]
    command += ["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
    command += [f"-{flag}={port}" for flag, port in ports.items()]
    url, log = f"http://{host}:{ports['s3.port']}", directory / "s3.log"
    client = s3_client(url)

    def accepts_writes():
        assert process.poll() is None, log.read_text()[-3000:]
        try:
            if not client.list_buckets()["Buckets"]:
                client.create_bucket(Bucket=BUCKET)
            client.put_object(Bucket=BUCKET, Key="probe", Body=b"probe")
            client.delete_object(Bucket=BUCKET, Key="probe")
        except (BotoCoreError, ClientError):
            return False
        return True

    environment = {**os.environ, "HOME": str(directory)}  # it reads its configuration from there
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=directory, env=environment, stdout=output, stderr=output) as process,
    ):
        try:
            wait_until(accepts_writes, f"the S3 server, whose log is {log}")
            yield url
        finally:
            client.close()
            process.kill()
