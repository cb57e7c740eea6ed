"""Serves a WSGI application on several addresses, on threads that sleep until a request arrives."""

from __future__ import annotations

import selectors
import socket
import socketserver
import threading
from contextlib import ExitStack
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import WSGIApplication

from replica.text.addresses import split_address, split_list


class WsgiServers:
    """One thread accepts connections on all addresses, and each request gets a thread of its own."""

    def __init__(self, addresses: str, app: WSGIApplication) -> None:
        """Listen on ``addresses``, which commas separate. Raises `OSError`, leaving nothing open."""
        listed = split_list(addresses)
        with ExitStack() as resources:
            self._selector = resources.enter_context(selectors.DefaultSelector())
            servers = [resources.enter_context(_Server(each, app, ipv6_only=len(listed) > 1)) for each in listed]
            for server in servers:
                self._selector.register(server, selectors.EVENT_READ, server)
            stopped, self._stop = map(resources.enter_context, socket.socketpair())
            self._selector.register(stopped, selectors.EVENT_READ)
            self._resources = resources.pop_all()
        self.port = servers[0].server_port
        """The port of the first address."""
        self._thread = threading.Thread(target=self._accept, name="synod-metrics", daemon=True)
        self._thread.start()

    def _accept(self) -> None:
        while True:
            for key, _ in self._selector.select():
                if key.data is None:
                    return
                key.data.handle_request()

    def close(self) -> None:
        """Stop accepting connections. Idempotent."""
        self._stop.close()
        self._thread.join()
        self._resources.close()


class _Server(socketserver.ThreadingMixIn, WSGIServer):
    daemon_threads = True
    timeout = 0  # `handle_request` must not wait for a connection that was reset in the meantime

    def __init__(self, address: str, app: WSGIApplication, *, ipv6_only: bool) -> None:
        """Without ``ipv6_only`` the system decides whether ``[::]`` accepts IPv4 too, which Linux does."""
        host, port = split_address(address)
        found: Any = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
        self.address_family, self._ipv6_only = found[0], ipv6_only
        super().__init__(found[4], _QuietHandler)
        self.set_app(app)

    def server_bind(self) -> None:
        if self._ipv6_only and self.address_family == socket.AF_INET6:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        # `HTTPServer` would look up the host's full name, which can take seconds.
        socketserver.TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()


class _QuietHandler(WSGIRequestHandler):
    def log_message(self, *_arguments: Any, **_options: Any) -> None:
        """Log nothing."""
