"""The helpers that `test_type_advice` shares with other tests."""

import io
import json

import xlsxwriter


def encode(cells, suffix="csv"):
    if suffix == "jsonl":
        return "\n".join(json.dumps({"the x": cell}) for cell in cells)
    if suffix == "csv":
        return "n;the x\n" + "".join(f"{n};{cell}\n" for n, cell in enumerate(cells))
    with xlsxwriter.Workbook(file := io.BytesIO()) as book:
        book.add_worksheet().write_column(0, 0, ["the x", *cells])
    return file.getvalue()
