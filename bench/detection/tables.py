"""Generated tables with known errors, for cases that the public benchmarks lack.

`residents` and `sales` have dependencies with legitimate exceptions. `players` and `census` have values that are
swapped between rows. `films` has long-tailed columns, and errors that come from a second source. `codes` and
`survey` have categories that were recoded as other valid ones. So have `scattered`, `batch` and `supplier`, which
differ in the rows that this happened to.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import Final, TypeVar

from synod.datasets.detection.error_injection import inject_errors
from synod.datasets.detection.table import Table

T = TypeVar("T")

Pair = tuple[Table, Table]
"""A dirty table and its clean version."""


def residents(rows: int, seed: int = 0) -> Pair:
    """Some postcodes span two towns, some names are unisex, and some residents keep an old area code."""
    rng = Random(seed)
    states = [(_word(rng).upper()[:3], rng.randint(200, 999), rng.randint(10, 90) / 10) for _ in range(15)]
    places = [(rng.randint(10_000, 99_999), _word(rng), _word(rng), rng.choice(states)) for _ in range(rows // 15)]
    names = [(_word(rng), rng.choice((0, 0, 0, 0.1, 0.9, 1, 1, 1))) for _ in range(rows // 20)]
    records = []
    for _ in range(rows):
        (name, female), (postcode, town, village, (state, area, rate)) = _zipf(names, rng), rng.choice(places)
        sex, married = "F" if rng.random() < female else "M", rng.random() < 0.5
        town = village if postcode % 4 == 0 and rng.random() < 0.15 else town
        area = rng.choice(states)[1] if rng.random() < 0.03 else area
        records.append((name, sex, postcode, town, state, area, rate, married, rng.randint(15, 99) * 1000))
    clean = _table("name sex postcode town state area rate married salary", records)
    return _corrupt(clean, "name postcode state rate", ("typos", "formats", "missing"), 0.06, seed), clean


def sales(rows: int, seed: int = 0) -> Pair:
    """Customers sometimes visit another shop or show no card, and products are sometimes discounted."""
    rng = Random(seed)
    shops = [f"{_word(rng)} Street" for _ in range(25)]
    customers = [(_name(rng), rng.choice(shops), f"C-{rng.randint(1000, 9999)}") for _ in range(rows // 20)]
    kinds = [_word(rng).lower() for _ in range(8)]
    products = [(_name(rng).lower(), rng.choice(kinds), rng.randint(20, 99)) for _ in range(50)]
    records = []
    for _ in range(rows):
        (customer, shop, card), (product, kind, price) = rng.choice(customers), _zipf(products, rng)
        shop = rng.choice(shops) if rng.random() < 0.12 else shop
        price -= rng.randint(1, 9) if rng.random() < 0.04 else 0
        records.append((customer, "" if rng.random() < 0.05 else card, shop, product, kind, f"{price}.99"))
    clean = _table("customer card shop product kind price", records)
    return inject_errors(clean, ("typos", "formats"), 0.04, seed), clean


def players(rows: int, seed: int = 0) -> Pair:
    """Players and clubs have fixed attributes. Half of the errors are swaps, also in the keys."""
    rng = Random(seed)
    towns = [_word(rng) for _ in range(60)]
    clubs = [(f"FC {_word(rng)}", rng.choice(towns), f"{_word(rng)} Park", _name(rng)) for _ in range(40)]
    positions = ("goalkeeper", "defender", "midfielder", "forward")
    records: list[tuple[object, ...]] = []
    while len(records) < rows:
        born, club = rng.randint(1970, 1999), rng.choice(clubs)
        player = _name(rng), born, rng.choice(towns), rng.choice(positions)
        for age in range(20, rng.randint(23, 30)):
            club = rng.choice(clubs) if rng.random() < 0.15 else club
            records.append((*player, *club, born + age))
    clean = _table("player born birthplace position club town stadium coach season", records[:rows])
    return inject_errors(clean, ("typos", "swaps"), 0.03, seed), clean


def census(rows: int, seed: int = 0) -> Pair:
    """Columns are correlated, and few determine another. Half of the errors are swaps."""
    rng = Random(seed)
    degrees, jobs, countries = ([_word(rng) for _ in range(size)] for size in (12, 36, 30))
    records = []
    for _ in range(rows):
        level, sex, married = rng.randrange(12), rng.choice(("female", "male")), rng.random() < 0.6
        role = {"female": "wife", "male": "husband"}[sex] if married else rng.choice(("child", "alone"))
        status = "married" if married else _zipf(("single", "divorced", "widowed"), rng)
        job, income = jobs[3 * level + rng.randrange(-3, 3)], round(rng.lognormvariate(9.5 + level / 8, 0.25))
        country = countries[0] if rng.random() < 0.85 else _zipf(countries, rng)
        tax = round(income * rng.gauss(0.2, 0.002))
        records.append((degrees[level], level + 6, job, sex, status, role, country, income, tax))
    clean = _table("degree years job sex status role country income tax", records)
    return inject_errors(clean, ("typos", "swaps"), 0.03, seed), clean


def films(rows: int, seed: int = 0) -> Pair:
    """A tenth of the rows come from a source with other formats. Many rare values are correct."""
    rng = Random(seed)
    words, genres, countries = ([_word(rng) for _ in range(size)] for size in (900, 15, 25))
    directors = [(_name(rng), _zipf(countries, rng)) for _ in range(rows // 6)]
    clean, dirty = [], []
    for _ in range(rows):
        title = " ".join(_zipf(words, rng) for _ in range(rng.randint(1, 4)))
        title += rng.choice((" 2", "!", ": Part II", "?", " (3D)")) if rng.random() < 0.03 else ""
        (director, country), year, minutes = rng.choice(directors), rng.randint(1960, 2020), rng.randint(70, 160)
        country += f",{_zipf(countries, rng)}" if rng.random() < 0.08 else ""
        genre, votes = sorted({_zipf(genres, rng) for _ in range(3)}), int(rng.lognormvariate(7, 2))
        right = year, "" if rng.random() < 0.03 else f"{minutes} min", ",".join(genre), f"{votes:,}"
        other = f"{year - 1} {year}", f"{minutes // 60} hr. {minutes % 60} min.", ", ".join(genre), votes
        share = 0.7 if rng.random() < 0.1 else 0
        clean.append((title, director, country, *right))
        dirty.append((title, director, country, *(p[rng.random() < share] for p in zip(right, other, strict=True))))
    names = "title director country year length genre votes"
    return _table(names, dirty), _table(names, clean)


def codes(rows: int, seed: int = 0) -> Pair:
    """Independent columns with one dominant value each. In some cells, a value became the next of its code list."""
    rng = Random(seed)
    clean, dirty = [], []
    for size, dominant in ((6, 0.8), (10, 0.7), (16, 0.9), (24, 0.6), (36, 0.88), (48, 0.85), (4, 0.5)):
        values = list(dict.fromkeys(_word(rng) for _ in range(size)))
        chosen = [0 if rng.random() < dominant else rng.randrange(1, len(values)) for _ in range(rows)]
        clean.append([values[each] for each in chosen])
        dirty.append([values[(each + (rng.random() < 0.06)) % len(values)] for each in chosen])
    names = [f"code{number}" for number in range(len(clean))]
    return Table.from_cells(names, dirty), Table.from_cells(names, clean)


def survey(rows: int, seed: int = 0) -> Pair:
    """The clean table of `census`, in which a few frequent categories were partly replaced by other valid ones."""
    rng, clean = Random(seed), census(rows, seed)[1]
    columns = [[column.values[code] for code in column.codes] for column in clean.columns]
    for name, share in (("degree", 0.3), ("job", 0.4), ("status", 0.1), ("role", 0.15), ("country", 0.06)):
        place = clean.names.index(name)
        ranked = [value for value, _ in Counter(columns[place]).most_common()]
        recoded = {value: rng.choice(ranked[2:]) for value in ranked[:2]}
        columns[place] = [recoded.get(each, each) if rng.random() < share else each for each in columns[place]]
    return Table.from_cells(clean.names, columns), clean


def scattered(rows: int, seed: int = 0) -> Pair:
    """Each cell was recoded independently of all others."""
    return _orders(rows, seed, lambda _row, _supplier: 0.07)


def batch(rows: int, seed: int = 0) -> Pair:
    """Consecutive rows were imported with wrong code lists."""
    return _orders(rows, seed, lambda row, _supplier: 0.8 if 0.3 <= row / rows < 0.38 else 0)


def supplier(rows: int, seed: int = 0) -> Pair:
    """One supplier, whom a column names, uses wrong code lists."""
    return _orders(rows, seed, lambda _row, supplier: 0.8 if supplier == 0 else 0)


RECODINGS: Final = (scattered, batch, supplier)
GENERATORS: Final = (residents, sales, players, census, films, codes, survey, *RECODINGS)


def _orders(rows: int, seed: int, chance: Callable[[int, int], float]) -> Pair:
    """Recode each column's dominant value as a rarer one, with a chance that depends on the row and its supplier."""
    rng = Random(seed)
    names, suppliers = [_name(rng) for _ in range(10)], rng.choices(range(10), k=rows)
    clean = [[str(row) for row in range(rows)], [names[each] for each in suppliers]]
    dirty = clean.copy()
    for target_share in (0.005, 0.02, 0.02, 0.06):
        values = [_word(rng) for _ in range(5)]
        cells = rng.choices(values, (0.7, target_share, 0.1, 0.09, 0.09), k=rows)
        clean.append(cells.copy())
        for row, cell in enumerate(cells):
            if cell == values[0] and rng.random() < chance(row, suppliers[row]):
                cells[row] = values[1]
        dirty.append(cells)
    header = ["id", "supplier", "colour", "carrier", "payment", "region"]
    return Table.from_cells(header, dirty), Table.from_cells(header, clean)


def _word(rng: Random) -> str:
    return "".join(rng.choice("bdfgklmnprstv") + rng.choice("aeiou") for _ in range(rng.randint(2, 4))).title()


def _name(rng: Random) -> str:
    return f"{_word(rng)} {_word(rng)}"


def _zipf(values: Sequence[T], rng: Random) -> T:
    return values[int((len(values) + 1) ** rng.random()) - 1]


def _table(names: str, records: Sequence[Sequence[object]]) -> Table:
    return Table.from_cells(names.split(), [list(map(str, cells)) for cells in zip(*records, strict=True)])


def _corrupt(clean: Table, names: str, kinds: Sequence[str], rate: float, seed: int) -> Table:
    """Inject errors into the named columns only."""
    chosen = Table(tuple(column for column in clean.columns if column.name in names.split()), clean.rows)
    dirty = {column.name: column for column in inject_errors(chosen, kinds, rate, seed).columns}
    return Table(tuple(dirty.get(column.name, column) for column in clean.columns), clean.rows)
