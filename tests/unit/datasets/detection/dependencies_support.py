"""The helpers that `test_dependencies` shares with other tests."""

from random import Random


def offers(noise, *, copied=False, missing=0.0, products=40, shops=15):
    """Shops list products. With ``copied``, most shops share the wrong values of some products."""
    draw = Random(0)
    clean = {name: [] for name in ("shop", "product", "weight", "height")}
    dirty = {name: [] for name in clean}
    for product in range(products):
        right, copy = ([str(draw.randint(100, 999)) for _ in range(2)] for _ in range(2))
        spread = [copied and draw.random() < 0.4 for _ in range(2)]
        for shop in range(shops):
            held = [
                ""
                if draw.random() < missing
                else copy[k]
                if spread[k] and shop >= shops // 3
                else str(draw.randint(100, 999))
                if draw.random() < noise
                else right[k]
                for k in range(2)
            ]
            for table, values in ((clean, right), (dirty, held)):
                for column, value in zip(table.values(), (f"shop {shop}", f"P{product:03}", *values), strict=True):
                    column.append(value)
    return dirty, clean
