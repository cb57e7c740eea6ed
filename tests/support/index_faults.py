"""What may happen to the files of a console's derived index between two of its lives."""

import contextlib
import shutil

FAULTS = ("killed", "deleted", "lagging", "damaged")


class IndexFiles:
    """The index directory under a ``SYNOD_HOME``."""

    def __init__(self, home):
        self.directory = home / "index"
        self._earlier = {}

    @contextlib.contextmanager
    def fault(self, name):
        """Stop the console in the block. Its files are then as the fault leaves them, not as a clean stop would."""
        image = {path.name: path.read_bytes() for path in self.directory.glob("*")}
        yield
        left = {
            "killed": image,
            "deleted": {},
            "lagging": self._earlier,
            "damaged": {
                file: content[: len(content) // 3] if "wal" in file else b"?" * 5000 for file, content in image.items()
            },
        }[name]
        self._earlier = image or self._earlier
        shutil.rmtree(self.directory, ignore_errors=True)
        for file, content in left.items():
            self.directory.mkdir(parents=True, exist_ok=True)
            (self.directory / file).write_bytes(content)
