"""The helpers that `test_emulator` shares with other tests."""

import sys

DISK_BYTES = 128 << 20


def note(text: str) -> None:
    """Print a line, which pytest shows on failure and with -s."""
    sys.stdout.write(f"{text}\n")


def acknowledged_in(lines: tuple[str, ...]) -> list[int]:
    return [int(line.split()[1]) for line in lines if line.startswith("acknowledged ")]
