"""A bounded folder that is written by several at once."""

from contextlib import suppress

from replica.datasets.lru_directory import LruDirectory


def held(folder: LruDirectory) -> int:
    return sum(path.stat().st_size for path in folder.path.glob("*/*"))


def test_what_is_being_written_counts_before_it_is_there(tmp_path):
    folder = LruDirectory(tmp_path, bytes_max=100)
    kept = []

    def write(file):
        # Somebody else writes meanwhile: a small one fits beside this, a large one does not.
        kept.append(folder.write("a/small", 30, lambda other: other.write(bytes(30))))
        kept.append(folder.write("a/large", 60, lambda other: other.write(bytes(60))))
        file.write(bytes(50))

    assert folder.write("a/first", 50, write)
    assert kept == [True, False]
    assert held(folder) == 80
    assert folder.write("a/last", 60, lambda file: file.write(bytes(60)))
    assert held(folder) <= 100


def test_a_write_that_fails_takes_no_room(tmp_path):
    folder = LruDirectory(tmp_path, bytes_max=100)
    for _ in range(3):
        with suppress(ZeroDivisionError):
            folder.write("a/b", 90, lambda _file: 1 / 0)
    assert folder.write("a/b", 100, lambda file: file.write(bytes(100)))
    assert held(folder) == 100
