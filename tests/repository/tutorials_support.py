"""The helpers that `test_tutorials` shares with other tests."""

import re

from tests.support.docs import DOCS


def blocks(tutorial, language):
    return re.findall(rf"```{language}\n(.*?)```", (DOCS / "tutorials" / tutorial).read_text(), re.DOTALL)
