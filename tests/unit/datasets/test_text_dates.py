"""The grammar of dates that stayed text reads whatever publishing recognises, and refuses nothing else loudly."""

import datetime as dt
import random

import pytest

from synod.datasets.text_dates import Reading, infer_day_first, split_date


def test_every_format_that_publishing_advises_is_read():
    advice = pytest.importorskip("synod.datasets.content.tables.type_advice")
    time = dt.datetime(2024, 9, 28, 15, 4, 5)  # noqa: DTZ001
    formats = [each for each in advice._TIME_TYPES if "%" in each]
    assert len(formats) > 50
    for each in formats:
        text = time.strftime(each)
        expected = dt.datetime.strptime(text, each)  # noqa: DTZ007
        assert dt.datetime.fromisoformat(split_date(f" {text} ").to_iso(Reading())) == expected, each


@pytest.mark.parametrize(
    ("text", "reading", "iso"),
    [
        ("1/2/24", Reading(), "2024-01-02"),
        ("1/2/24", Reading(day_first=True), "2024-02-01"),
        ("1/13/65", Reading(day_first=True), "2065-01-13"),
        ("5-SEP-24 12:30 AM", Reading(), "2024-09-05 00:30:00"),
        ("2024-7-1T8:00:00.5 UTC", Reading(), "2024-07-01 08:00:00.5+00:00"),
        ("Mon, 07 Oct 2024 08:00:00 GMT", Reading(), "2024-10-07 08:00:00+00:00"),
        ("Wednesday, October 2, 2024", Reading(), "2024-10-02"),
        ("Thu 10/3/24", Reading(), "2024-10-03"),
        ("2/30/24", Reading(), None),
    ],
)
def test_a_reading_fills_in_what_a_date_leaves_open(text, reading, iso):
    assert split_date(text).to_iso(reading) == iso


def test_the_dates_with_one_reading_decide_the_order():
    orders = [
        infer_day_first(map(split_date, each)) for each in (["1/2/24", "x"], ["28/9/24"], ["1/2/24", "9/28/2024"])
    ]
    assert orders == [None, True, False]


def test_damaged_dates_are_read_or_refused_without_an_error():
    rng, read = random.Random(0), 0
    for _ in range(3000):
        text = list(rng.choice(["9/28/24 3:04:05 PM", "Jan 5, 2024", "0001-1-1T0:00+05:30", "5 sept 99"]))
        text[rng.randrange(len(text))] = rng.choice([*"0159/-.: aZ\u0663\u017f\n", ""])
        if (date := split_date("".join(text))) and (iso := date.to_iso(Reading())):
            read += bool(dt.date.fromisoformat(iso[:10]))
    assert 100 < read < 3000
