"""The helpers that `test_run_table` shares with other tests."""

import csv
import io

from tests.unit.console.editing.actions_support import form_key


async def change(console, url, /, **fields):
    return await console.post(url, data={"form_key": await form_key(console, "/sign-in"), **fields})


def parse_csv(response):
    return list(csv.DictReader(io.StringIO(response.content.decode("utf-8-sig"), newline="")))
