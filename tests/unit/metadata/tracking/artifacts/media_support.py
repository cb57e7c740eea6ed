"""The helpers that `test_media` shares with other tests."""

import io

import numpy as np
import PIL.Image

from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.tracking.artifacts.files import fetch_files


def decode(content):
    return np.asarray(PIL.Image.open(io.BytesIO(content)))


def logged(md, run):
    """Return the key, step and content of a run's media, in that order."""
    names = {parse_media_name(path): file for path, file in md.files(run).items() if parse_media_name(path)}
    return [(name.key, name.step, fetch_files(names[name], None, None).read_bytes()) for name in sorted(names)]


def shades(md, run):
    return [(step, int(decode(content)[0, 0])) for _, step, content in logged(md, run)]


def log_shade(run, shade, steps):
    for step in steps:
        run.log({"sample": np.full((2, 2), shade, "uint8")}, step=step)
    return run
