"""A mock of S3 that only lists: any prefix has the same names below it, in pages of a thousand."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Final
from urllib.parse import parse_qsl, urlsplit

PAGE_OBJECTS: Final = 1000


@contextmanager
def listing_server(names: Sequence[str]) -> Iterator[str]:
    """Serve ``ListObjectsV2`` on a free port, and yield the URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            query = dict(parse_qsl(urlsplit(self.path).query))
            first = int(query.get("continuation-token", 0))
            end = first + PAGE_OBJECTS
            details = "<Size>1</Size><LastModified>2024-01-01T00:00:00Z</LastModified>"
            parts = [f"<Contents><Key>{query['prefix']}{name}</Key>{details}</Contents>" for name in names[first:end]]
            if end < len(names):
                parts.append(f"<IsTruncated>true</IsTruncated><NextContinuationToken>{end}</NextContinuationToken>")
            self.send_response_only(HTTPStatus.OK)
            self.end_headers()
            self.wfile.write(f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
