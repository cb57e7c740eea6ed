"""Tests of tables of pings as topologies."""

import random
import tracemalloc
from itertools import combinations
from pathlib import Path

import pytest

from bench.suites.paths import resolve_paths
from deploy import Cluster
from deploy.emulation.topology import TopologyError, format_topology, load_measured_sites, load_topology

TABLES = {
    "csv": ",a,b,c\na,0,10,20\nb,10,0,30.5\nc,20,30.5,0\n",
    "tabs, a title and units": "Pings, March\nfrom\\to\ta\tb\tc\na\t-\t10 ms\t20ms\nb\t\t\t0.0305 s\n",
    "decimal commas": "RTT;a;b;c;\na;;10;20;\nb;;;30,5;\nc;;;;\n",
    "markdown": "| site | a | b | c |\n|-|-:|-|-|\n| **a** | | 10 | 20 |\n| b | 10 | | 30.5 |\n| c | n/a | | |\n",
    "upper triangle": "Pings between a b c\n  a b c\na   10 20\nb      30.5\nc\n",
    "upper triangle without its empty row and column": "b c\na 10 20\nb 30.5\n",
    "lower triangle": "a b c\na 0\nb 10 0\nc 20 30.5 0\n",
    "lower triangle without a diagonal": "ms,a,b\nb,10\nc,20,30.5\n",
    "a unit in the title": "Round trips in seconds\n,a,b,c\na,,0.01,0.02\nb,,,0.0305\n",
    "rows": "a b 10\na c 20 ms\nb c 30,5\n",
    "rows with a title": "Pings March 2024\na -> b 10\na -> c 20\nb -> c 30.5\n",
    "rows with other columns": "src,dst,min,avg_us,max\na,b,1,10000,9\na,c,1,20000,9\nb,c,1,30500,9\nc,b,,timeout,\n",
    "repeated rows": "# by hand\r\nfrom,to,rtt\r\na,b,9\r\na,b,10\r\na,b,900\r\nc,a,20\r\nb,c,30.5\r\n",
    "rows with another header": "here;there;us\na;b;10000\na;c;20000\nb;c;30500\n",
    "one-way delays": "One-way delay (ms)\na b 5\na c 10\nb c 15.25\n",
    "unequal directions": "a b 5\nb a 15\na c 20\nb c 30.5\n",
    "a triangle padded with zeros": ",a,b,c\na,0,10,20\nb,0,0,30.5\nc,0,0,0\n",
    "empty rows and an empty column": ",Pings,,,\n,,,,\n,,a,b,c\n,a,,10,20\n,b,,,30.5\n,,,,\n",
    "a timestamp": "time,from,to,ping\n1700000000,a,b,10\n1700000001,a,c,20\n1700000002,b,c,30.5\n",
    "other statistics": "from,to,avg_loss,ping_count,latency\na,b,1,5,10\na,c,1,5,20\nb,c,1,5,30.5\n",
    "a column of units": "from,to,rtt,note,unit\na,b,0.01,x,s\na,c,20,x,ms\nb,c,30500,x,us\n",
    "a unit after any word": "from,to,rtt_p50_us\na,b,10000\na,c,20000\nb,c,30500\n",
    "a unit in camel case": "from,to,rttUs\na,b,10000\na,c,20000\nb,c,30500\n",
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(text, encoding="utf-8"):
        Path("pings.txt").write_bytes(text.encode(encoding))
        return load_topology("pings.txt")

    return run


@pytest.mark.parametrize("name", TABLES)
def test_every_usual_form_gives_the_same_network(load, name):
    topology = load(TABLES[name])
    assert topology.regions.names == ("a", "b", "c")
    assert [topology.round_trip(*pair) for pair in combinations("abc", 2)] == [10, 20, 30.5]


@pytest.mark.parametrize(
    ("title", "trip_ms"),
    [
        *((title, 7) for title in ("Latency US regions", "Pings in US", "Regions (US)", "Pings for eu, us, asia")),
        *((title, 7) for title in ("Pings in us and eu", "Pings every 5 seconds", "# timeout in seconds: 2")),
        *((title, 7) for title in ("Ping time from site to site", "Second attempt", "Pings of our site(s)")),
        *((title, 7000) for title in ("Latency / s", "Unit: seconds", "RTT (s)", "# times in seconds")),
        *((title, 0.007) for title in ("Microseconds between zones", "RTT, us", "Pings in us", "Zones [us]")),
    ],
)
def test_only_a_unit_in_a_title_scales_the_times(load, title, trip_ms):
    assert load(f"{title}\n,a,b\na,,7\nb,,\n").round_trip("a", "b") == trip_ms


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("          New York  São Paulo\nNew York  0  7 ms\nSão Paulo  7 ms  0\n", ("New York", "São Paulo")),
        ('from,to,ms\n"Paris, TX",us,7\n', ("Paris, TX", "us")),
        (",1,2\n1,0,7\n2,7,0\n", ("1", "2")),
        ("1,2,7\n1,3,8\n2,3,9\n", ("1", "2", "3")),
        ("10.0.0.1 10.0.0.2 7\n", ("10.0.0.1", "10.0.0.2")),
        ("Pings in us-east\nus eu 7\n", ("us", "eu")),
    ],
)
def test_sites_may_have_any_name(load, text, names):
    topology = load(text, "utf-16")
    assert (topology.regions.names, topology.round_trip(*names[:2])) == (names, 7)
    Path("copy.toml").write_text(format_topology(topology), encoding="utf-8")
    assert load_topology("copy.toml") == topology


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a b 1\nc d 2\nb c 3\n", "a.c, a.d, b.d are missing"),
        ("x,y,5\na,b,1\na,c,2\nb,c,3\n", "line 1 may be a title or a ping, but x and y"),
        ("x y timeout\na b 1\n", "line 1 may be a title or a ping"),
        ("Pings\nx y -\na b 1\n", "x.y, x.a"),
        ("x -> y 5\na -> b 1\n", "x.a, x.b, y.a, y.b are missing"),
        (",a,b,c\na,,1,timeout\nb,,,2\n", "a.c is missing"),
        ("a,b,1O\na,c,2\nb,c,3\nb,a,4\n", "line 1: '1O' is not a time"),
        ("a,b,-1\n", "'-1' is not a time"),
        ("a;b;1,200\n", "decimals or thousands"),
        ("a b c\na 0 1 2\nb 1 3\nc 2 3 0\n", "line 3 has a time for neither"),
        ("a b c\nb 10\nc 20 30\n", "'a' may be a site or a heading"),
        (",a,b\na,0,1\na,0,2\nb,1,0\n", "more than one row for a"),
        ("a,\x1b[2J,1\n", "control characters"),
        ('[regions]\nnames = ["a"]\n', "or a .toml file"),
        ("", "it is empty"),
        ("from,to,rtt\na,b,10,5\n", "line 2 has more cells than the header"),
        ("from to rtt\nzone a 1 10\n", "line 2 has more cells than the header"),
        (",a,b,c\na,0,10,0\nb,10,0,30\nc,0,30,0\n", "a.c is missing .0 is no measurement"),
        ("a;b;1.200\na;c;20,5\nb;c;30\n", "decimals or thousands"),
        ("Round trips, not one-way\na,b,10\n", "both one-way delays and round trips"),
        ("# in seconds\n# in ms\na,b,10\n", "more than one unit"),
        ("time,from,to,value\n1700000000,a,b,10\n", "too long for a round trip"),
        (",a,b\na,0,10\nb,10,0\nAverage,5,5\n", "'Average' is a summary"),
    ],
)
def test_nothing_is_guessed(load, text, message):
    with pytest.raises(TopologyError, match=message):
        load(text)


def test_a_damaged_table_is_read_or_refused(load):
    draw = random.Random(0)
    for _ in range(300):
        text = list(draw.choice(list(TABLES.values())))
        for _ in range(draw.randint(1, 4)):
            at = draw.randrange(len(text))
            text[at : at + draw.randrange(4)] = draw.choice(',;|\t \n"-.a1e')
        try:
            assert not load("".join(text)).missing_pairs()
        except TopologyError as error:
            assert "pings.txt" in str(error)  # noqa: PT017 - either outcome is allowed


def test_each_direction_keeps_its_own_delay(load):
    topology = load("a b 20\nb a 120\n")
    assert [topology.link_between(*pair).delay_ms for pair in ("ab", "ba")] == [10, 60]
    assert topology.round_trip("a", "b") == topology.round_trip("b", "a") == 70


def test_clusters_and_suites_find_a_table_from_another_directory(load, tmp_path, monkeypatch):
    load(TABLES["csv"])
    layout = Cluster.create(tmp_path / "cluster", topology="pings.txt", base_port=0).layout
    monkeypatch.chdir(tmp_path / "cluster")
    assert load_topology(layout.topology).regions.names == tuple(replica.region for replica in layout.replicas)
    assert resolve_paths({"topology": "pings.txt"}, tmp_path) == {"topology": str(tmp_path / "pings.txt")}


GAPS = 'from,a,"b, west",c.1,new\na,,10,20,0\n"b, west",10,,15,0\nc.1,20,15,,0\npartner,,,140,\n'


def test_only_selected_sites_need_times_and_the_error_proposes_a_selection(load, tmp_path):
    with pytest.raises(TopologyError, match=r"pings\.txt#-new,-partner'"):
        load(GAPS)
    assert load_topology("pings.txt#-new,-partner").regions.names == ("a", "b, west", "c.1")
    picked = load_topology('pings.txt#c.1,"b, west"')
    assert (picked.regions.names, set(picked.round_trip_ms.values())) == (("c.1", "b, west"), {15})
    assert load_topology("wan5#japan,ohio").regions.names == ("japan", "ohio")
    cluster = Cluster.create(tmp_path / "cluster", topology="pings.txt#partner,c.1", base_port=0)
    assert [replica.region for replica in cluster.layout.replicas] == ["partner", "c.1", "partner"]
    Path("suite").mkdir()
    Path("pings.txt").rename("suite/day#2.txt")
    assert load_topology(resolve_paths("day#2.txt#a,c.1", Path("suite"), "topology")).round_trip("a", "c.1") == 20


@pytest.mark.parametrize(
    ("selection", "message"),
    [("", "once"), ("a,a", "once"), ("a,x", "no site 'x'"), ("-a,-b", "no site for a replica")],
)
def test_a_wrong_selection_is_refused(load, selection, message):
    load("a,b,1\n")
    with pytest.raises(TopologyError, match=message):
        load_topology(f"pings.txt#{selection}")


def test_a_log_of_many_hosts_needs_memory_for_its_lines_and_not_for_all_pairs(load):
    log = "from,to,rtt\n" + "".join(f"h{host},h{host + 1},5\n" for host in range(1999))
    tracemalloc.start()
    try:
        with pytest.raises(TopologyError, match=r"and 1996951 more are missing.*select sites"):
            load(log)
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()
    assert load_topology("pings.txt#h7,h8").round_trip("h7", "h8") == 5


@pytest.mark.parametrize("cell", ["-1", "#DIV/0!", "unreachable", "9999999"])
@pytest.mark.parametrize(
    "table",
    [",x,a,b\nx,0,?,?\na,?,0,10\nb,?,10,0\n", "a b x\na 0 10 ?\nb 10 0 ?\nx ? ? 0\n", "a;b;10\na;x;?\nx;b;?\n"],
)
def test_a_malformed_cell_matters_only_if_its_sites_are_used(load, table, cell):
    with pytest.raises(TopologyError, match=r"is not a time|is too long"):
        load(table.replace("?", cell))
    with pytest.raises(TopologyError, match=r"is not a time|is too long"):
        load_topology("pings.txt#a,x")
    selected = load_topology("pings.txt#a,b")
    assert selected.round_trip("a", "b") == 10
    assert load_topology("pings.txt#-x") == selected
    assert load_measured_sites("pings.txt", ["x"]) == (selected, ["x"])
