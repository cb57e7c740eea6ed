"""Parsing and formatting of network addresses: ``HOST:PORT``, or ``[ADDRESS]:PORT`` for IPv6."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Final

PORT_MAX: Final = 65_535

_IPV6: Final = r"[0-9A-Fa-f:.]+(?:%[\w.-]+)?"

_NAME: Final = r"""[^\s\0\[\]:;,/@'"]+"""

_ADDRESS: Final = re.compile(rf"(?:\[(?P<bracketed>{_IPV6}|{_NAME})\]|(?P<name>{_NAME}))(?::(?P<port>[0-9]{{1,5}}))?")


def split_address(address: str, *, default_port: int | None = None, port_min: int = 0) -> tuple[str, int]:
    """Split an address into its host, without brackets, and its port. Raises `ValueError`.

    The port may be left out if ``default_port`` is given. Port 0 asks for a free port, so it suits only listeners;
    pass ``port_min=1`` for an address to connect to.
    """
    if match := _ADDRESS.fullmatch(address):
        port = int(match["port"]) if match["port"] else default_port
        if port is not None and port_min <= port <= PORT_MAX:
            return match["bracketed"] or match["name"], port
    hint = " (write an IPv6 address as [ADDRESS]:PORT)" if lacks_brackets(address) else ""
    raise ValueError(f"{address!r} is not HOST:PORT{hint}")


def split_list(addresses: str) -> list[str]:
    """Split addresses that are separated by commas. An empty text gives one empty address."""
    return [address.strip() for address in addresses.split(",")]


def join_address(host: str, port: int) -> str:
    """Format an address; the inverse of `split_address`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def host_of(address: str) -> str:
    """Return the lower-case host of an address whose port is optional; empty if the address is malformed."""
    try:
        return split_address(address, default_port=0)[0].lower()
    except ValueError:
        return ""


def is_loopback(endpoint: str) -> bool:
    """Return True if ``host:port`` is a loopback address."""
    host = host_of(endpoint)
    if host == "localhost":
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def lacks_brackets(address: str) -> bool:
    """Return True if the text looks like an IPv6 address without brackets."""
    return address.count(":") > 1 and re.fullmatch(_IPV6, address.partition("%")[0]) is not None
