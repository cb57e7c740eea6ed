"""The helpers that `test_actions` shares with other tests."""

import re


async def model(console):
    await console.md.define_type("Model")
    return await console.md.put_artifact("Model", name="m")


async def form_key(console, path):
    return re.search(r'name="form_key" value="(\w+)"', (await console.get(path)).text)[1]
