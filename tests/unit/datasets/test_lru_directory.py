"""`LruDirectory`: space accounting for concurrent and failed writes, and its alias for old pickles."""

from contextlib import suppress

from synod.datasets.lru_directory import LruDirectory


def used_bytes(directory: LruDirectory) -> int:
    return sum(path.stat().st_size for path in directory.path.glob("*/*"))


def test_a_write_in_progress_reserves_its_space(tmp_path):
    directory = LruDirectory(tmp_path, bytes_max=100)
    kept = []

    def write(file):
        # Concurrent writes: the small one fits next to this one, and the large one does not.
        kept.append(directory.write("a/small", 30, lambda other: other.write(bytes(30))))
        kept.append(directory.write("a/large", 60, lambda other: other.write(bytes(60))))
        file.write(bytes(50))

    assert directory.write("a/first", 50, write)
    assert kept == [True, False]
    assert used_bytes(directory) == 80
    assert directory.write("a/last", 60, lambda file: file.write(bytes(60)))
    assert used_bytes(directory) <= 100


def test_a_failed_write_releases_its_space(tmp_path):
    directory = LruDirectory(tmp_path, bytes_max=100)
    for _ in range(3):
        with suppress(ZeroDivisionError):
            directory.write("a/b", 90, lambda _file: 1 / 0)
    assert directory.write("a/b", 100, lambda file: file.write(bytes(100)))
    assert used_bytes(directory) == 100
