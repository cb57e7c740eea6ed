"""Mocks of S3, Azure Blob Storage and Google Cloud Storage, and a proxy to S3, which all can refuse requests.

The mocks answer the requests of the real s3fs, adlfs and gcsfs. They check no signature. All pages are short.
"""

import base64
import hashlib
import http.client
import http.server
import json
import os
import re
import threading
import time
from datetime import UTC, datetime
from email.utils import formatdate
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.sax.saxutils import escape

import pytest

from tests.support.s3 import BUCKET

PAGE_ITEMS = 5


class Request(NamedTuple):
    method: str
    target: str
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def path(self):
        return unquote(urlsplit(self.target).path)

    @property
    def query(self):
        return dict(parse_qsl(urlsplit(self.target).query))


class Blob(NamedTuple):
    content: bytes
    written_s: float
    metadata: dict


class ObjectServer(http.server.ThreadingHTTPServer):
    """Serves a service on loopback. ``refuse`` maps a request to the status that it gets instead, or to None.

    A request that ``ignore`` selects gets no response, not even ``100 Continue``, and its body is not read.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, service):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.service, self.url = service, f"http://127.0.0.1:{self.server_port}"
        self.refuse = self.ignore = lambda _request: None
        self.closed = threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self.closed.set()
        self.shutdown()
        self.server_close()

    def handle_error(self, request, client_address):
        pass  # gcsfs cancels requests


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle_expect_100(self):
        return True  # `respond` does

    def respond(self):
        if self.server.ignore(Request(self.command, self.path, self.headers, b"")):
            self.close_connection = self.server.closed.wait()
            return
        if self.headers.get("Expect"):
            super().handle_expect_100()
        body = self.rfile.read(length := int(self.headers.get("Content-Length", 0)))
        if len(body) < length:  # the client has given up
            return
        request, service = Request(self.command, self.path, self.headers, body), self.server.service
        refusal = self.server.refuse(request)
        status, headers, content = service.error(refusal) if refusal else service.respond(request)
        self.send_response_only(status)
        for name, value in ({"Content-Length": len(content)} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_DELETE = do_GET = do_HEAD = do_POST = do_PUT = respond  # noqa: N815 - the names that the server calls


class S3Proxy:
    """Forwards requests to a real server, and asks it for short pages."""

    def __init__(self, url):
        self._address = urlsplit(url).netloc

    def respond(self, request):
        connection = http.client.HTTPConnection(self._address, timeout=120)
        try:
            headers = {name: value for name, value in request.headers.items() if name.lower() != "expect"}
            target = request.target
            if "list-type" in request.query and "max-keys" not in request.query:
                headers = self._sign(target := f"{target}&max-keys={PAGE_ITEMS}")
            connection.request(request.method, target, request.body, headers)
            response = connection.getresponse()
            headers = {name: value for name, value in response.getheaders() if name != "Transfer-Encoding"}
            return response.status, headers, response.read()
        finally:
            connection.close()

    def _sign(self, target):
        from botocore.auth import S3SigV4Auth
        from botocore.awsrequest import AWSRequest
        from botocore.credentials import Credentials

        request = AWSRequest("GET", f"http://{self._address}{target}")
        keys = Credentials(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
        S3SigV4Auth(keys, "s3", "us-east-1").add_auth(request)
        return dict(request.headers)

    def error(self, status):
        code = {403: "AccessDenied", 404: "NoSuchKey", 503: "SlowDown"}[status]
        return status, {}, f"<Error><Code>{code}</Code><Message>{code}</Message></Error>".encode()


class _Bucket:
    def __init__(self):
        self.blobs, self._parts = {}, {}

    def put(self, name, content, metadata=None):
        self.blobs[name] = Blob(content, time.time(), metadata or {})

    def _page(self, prefix, delimiter, after, limit):
        """Return a page of names, each with its blob or with None for a prefix, and the token of the next page."""
        entries = {}
        for name, blob in self.blobs.copy().items():
            if name.startswith(prefix):
                head, found, _ = name[len(prefix) :].partition(delimiter or "\0")
                entries[prefix + head + found] = None if found else blob
        names = sorted(name for name in entries if name > bytes.fromhex(after).decode())
        page = names[: min(int(limit or PAGE_ITEMS), PAGE_ITEMS)]
        return [(name, entries[name]) for name in page], page[-1].encode().hex() if len(page) < len(names) else ""

    def _read(self, content, byte_range, headers):
        if not byte_range:
            return 200, headers, content
        first, last = byte_range.removeprefix("bytes=").split("-")
        start, end = int(first), min(int(last or len(content)) + 1, len(content))
        if start >= end:
            return self.error(416)
        return 206, headers | {"Content-Range": f"bytes {start}-{end - 1}/{len(content)}"}, content[start:end]


class S3Bucket(_Bucket):
    """The bucket `BUCKET`. A refusal with 404 is that of a gateway without a route, and so is not in S3's format."""

    def __init__(self):
        super().__init__()
        self.exists, self.region = True, "us-east-1"

    @staticmethod
    def configure(monkeypatch, url, **config):
        """Direct s3fs to a mock, with one attempt of botocore for each request."""
        pytest.importorskip("s3fs")
        config = {"retries": {"max_attempts": 0}, "proxies": {}, **config}
        options = {"endpoint_url": url, "key": "dummy", "secret": "dummy", "config_kwargs": config}
        monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", options)

    def error(self, status):
        if status == 404:
            return status, {}, b"no route\n"
        return self._error(status, {403: "AccessDenied", 416: "InvalidRange", 500: "InternalError"}[status])

    def _error(self, status, code):
        headers = {"x-amz-request-id": "1"} | ({"x-amz-bucket-region": self.region} if status == 400 else {})
        return status, headers, f"<Error><Code>{code}</Code><Region>{self.region}</Region></Error>".encode()

    def respond(self, request):
        (_, bucket, name), query = (*request.path.split("/", 2), "")[:3], request.query
        if bucket != BUCKET or not self.exists:
            return self._error(404, "NoSuchBucket")
        if f"/{self.region}/s3/" not in request.headers.get("Authorization", query.get("X-Amz-Credential", "")):
            return self._error(400, "AuthorizationHeaderMalformed")
        if not name:
            return 200, {}, self._list(query)
        if request.method == "POST" or "uploadId" in query:
            return self._upload_in_parts(name, request)
        if request.method == "PUT":
            self.put(name, request.body)
            return 200, {"ETag": _etag(request.body)}, b""
        if request.method == "DELETE":
            self.blobs.pop(name, None)
            return 204, {}, b""
        if (blob := self.blobs.get(name)) is None:
            return self._error(404, "NoSuchKey")
        headers = {"ETag": _etag(blob.content), "Last-Modified": formatdate(blob.written_s, usegmt=True)}
        return self._read(blob.content, request.headers.get("Range"), headers)

    def _list(self, query):
        page, token = self._page(
            query.get("prefix", ""), query.get("delimiter"), query.get("continuation-token", ""), query.get("max-keys")
        )
        items = [
            f"<CommonPrefixes><Prefix>{escape(name)}</Prefix></CommonPrefixes>"
            if blob is None
            else f"<Contents><Key>{escape(name)}</Key><Size>{len(blob.content)}</Size>"
            f"<ETag>{_etag(blob.content)}</ETag>"
            f"<LastModified>{datetime.fromtimestamp(int(blob.written_s), UTC).isoformat()}</LastModified></Contents>"
            for name, blob in page
        ]
        more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>" if token else ""
        return f"<ListBucketResult>{''.join(items)}{more}</ListBucketResult>".encode()

    def _upload_in_parts(self, name, request):
        if (upload := request.query.get("uploadId")) is None:
            self._parts[upload := os.urandom(8).hex()] = {}
            return 200, {}, f"<Result><UploadId>{upload}</UploadId></Result>".encode()
        if upload not in self._parts:
            return self._error(404, "NoSuchUpload")
        if request.method == "PUT":
            self._parts[upload][int(request.query["partNumber"])] = request.body
            return 200, {"ETag": _etag(request.body)}, b""
        parts = self._parts.pop(upload)
        if request.method == "POST":
            self.put(name, b"".join(parts[number] for number in sorted(parts)))
        return 200, {}, b"<Result></Result>"


def _etag(content):
    return f'"{hashlib.sha256(content).hexdigest()[:32]}"'


class AzureBlobs(_Bucket):
    """The container `BUCKET` of a flat storage account."""

    @staticmethod
    def connection_string(url):
        key = base64.b64encode(b"dummy").decode()
        return f"DefaultEndpointsProtocol=http;AccountName=account;AccountKey={key};BlobEndpoint={url}/account;"

    def respond(self, request):
        container, _, name = request.path.removeprefix("/account/").partition("/")
        query = request.query
        if container != BUCKET:
            return self.error(404, "ContainerNotFound")
        if query.get("restype") == "container":
            return self._list(query) if query.get("comp") == "list" else (200, {}, b"")
        if request.method == "PUT":
            return self._write(name, request)
        if (blob := self.blobs.get(name)) is None:
            return self.error(404)
        if request.method == "DELETE":
            del self.blobs[name]
            return 202, {}, b""
        headers = {"Last-Modified": formatdate(blob.written_s, usegmt=True), "ETag": f'"{blob.written_s}"'}
        headers |= {"x-ms-blob-type": "BlockBlob"} | {f"x-ms-meta-{key}": text for key, text in blob.metadata.items()}
        return self._read(blob.content, request.headers.get("x-ms-range"), headers)

    def error(self, status, code=None):
        code = (
            code or {403: "AuthorizationFailure", 404: "BlobNotFound", 416: "InvalidRange", 503: "ServerBusy"}[status]
        )
        body = f"<Error><Code>{code}</Code><Message>{code}</Message></Error>"
        return status, {"x-ms-error-code": code, "Content-Type": "application/xml"}, body.encode()

    def _write(self, name, request):
        content, operation = request.body, request.query.get("comp")
        if operation == "block":
            self._parts[name, request.query["blockid"]] = content
            return 201, {}, b""
        if operation == "blocklist":
            blocks = re.findall(r"<Latest>(.*?)</Latest>", content.decode())
            content = b"".join(self._parts.pop((name, block)) for block in blocks)
        metadata = {key[10:]: text for key, text in request.headers.items() if key.startswith("x-ms-meta-")}
        self.put(name, content, metadata)
        return 201, {}, b""

    def _list(self, query):
        page, token = self._page(
            query.get("prefix", ""), query.get("delimiter"), query.get("marker", ""), query.get("maxresults")
        )
        items = ""
        for name, blob in page:
            if blob is None:
                items += f"<BlobPrefix><Name>{escape(name)}</Name></BlobPrefix>"
            else:
                metadata = "".join(f"<{key}>{text}</{key}>" for key, text in blob.metadata.items())
                items += (
                    f"<Blob><Name>{escape(name)}</Name><Properties>"
                    f"<Last-Modified>{formatdate(blob.written_s, usegmt=True)}</Last-Modified>"
                    f"<Etag>{blob.written_s}</Etag><Content-Length>{len(blob.content)}</Content-Length>"
                    f"<BlobType>BlockBlob</BlobType></Properties><Metadata>{metadata}</Metadata></Blob>"
                )
        echoed = {"Prefix": query.get("prefix"), "Delimiter": query.get("delimiter")}
        fields = "".join(f"<{tag}>{escape(text)}</{tag}>" for tag, text in echoed.items() if text)
        body = (
            f'<?xml version="1.0" encoding="utf-8"?><EnumerationResults ContainerName="{BUCKET}">{fields}'
            f"<Blobs>{items}</Blobs><NextMarker>{token}</NextMarker></EnumerationResults>"
        )
        return 200, {"Content-Type": "application/xml"}, body.encode()


class GoogleStorage(_Bucket):
    """The flat bucket `BUCKET`, through the JSON API."""

    def respond(self, request):
        api, bucket, objects, name = re.fullmatch(r"(/\w+)?/storage/v1/b/([^/]+)(/o)?/?(.*)", request.path).groups()
        if bucket != BUCKET:
            return self.error(404)
        if api == "/upload":
            return self._write(request)
        if not name:
            return self._list(request.query) if objects else _json({"name": bucket})
        if (blob := self.blobs.get(name)) is None:
            return self.error(404)
        if request.method == "DELETE":
            del self.blobs[name]
            return 204, {}, b""
        return self._read(blob.content, request.headers.get("Range"), {}) if api else _json(_resource(name, blob))

    def error(self, status):
        return _json({"error": {"code": status, "message": http.HTTPStatus(status).phrase}}, status)

    def _write(self, request):
        name = request.query.get("name")
        if request.query.get("uploadType") == "multipart":
            boundary = request.headers.get_boundary().encode()
            _, metadata, content, _ = (b"\n" + request.body).split(b"\n--" + boundary)
            name, content = json.loads(metadata.partition(b"\n\n")[2])["name"], content.partition(b"\n\n")[2]
        elif "upload_id" not in request.query:
            location = f"http://{request.headers['Host']}{request.path}?upload_id=1&name={quote(name, safe='')}"
            return 200, {"Location": location}, b""
        else:
            start, total = map(int, re.fullmatch(r"bytes (\d+)-\d+/(\d+)", request.headers["Content-Range"]).groups())
            content = self._parts.pop(name, b"")[:start] + request.body
            if len(content) < total:
                self._parts[name] = content
                return 308, {"Range": f"bytes=0-{len(content) - 1}"}, b""
        self.put(name, content)
        return _json(_resource(name, self.blobs[name]))

    def _list(self, query):
        page, token = self._page(
            query.get("prefix", ""), query.get("delimiter"), query.get("pageToken", ""), query.get("maxResults")
        )
        listing = {
            "kind": "storage#objects",
            "items": [_resource(name, blob) for name, blob in page if blob is not None],
            "prefixes": [name for name, blob in page if blob is None],
        }
        return _json(listing | ({"nextPageToken": token} if token else {}))


def _resource(name, blob):
    written = datetime.fromtimestamp(blob.written_s, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return {"bucket": BUCKET, "name": name, "size": str(len(blob.content)), "updated": written, "timeCreated": written}


def _json(message, status=200):
    return status, {"Content-Type": "application/json"}, json.dumps(message).encode()
