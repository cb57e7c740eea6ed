"""The header of a MessagePack array whose elements are already encoded."""


def array_header(length: int) -> bytes:
    """Return the MessagePack header of an array of ``length`` elements."""
    if length < 16:
        return bytes((0x90 | length,))
    if length < 1 << 16:
        return b"\xdc" + length.to_bytes(2, "big")
    return b"\xdd" + length.to_bytes(4, "big")
