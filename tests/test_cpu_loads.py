"""The loads of `measure_cpu.py` cover every data command, and each of them runs."""

from xml.etree import ElementTree

import pytest

from cpu.catalog import parse_load, read_loads
from cpu.chart import draw
from cpu.datasets import DATASETS
from cpu.results import Result, report
from cpu.running import Lineup, run_loads
from cpu.servers import Server

UNMEASURED = {"migrate", "lolwut", "piccolo|import"}
"""The first is always refused, the second touches no data, and the third is part of the load that runs the importer."""


def data_commands(records):
    """The names of those that read or write data, with `|` before a subcommand."""
    for name, _, flags, *_, subcommands in records:
        if subcommands:
            yield from data_commands(subcommands)
        if {"readonly", "write"} & set(flags):
            yield name.decode()


@pytest.mark.quick
def test_every_data_command_has_a_load(node):
    with node.connect() as connection:
        names = set(data_commands(connection.call("COMMAND")))
    timed = {"|".join(words[:count]).lower() for load in read_loads() for words in load.timed for count in (1, 2)}
    assert {"get", "xgroup|create", "ft.search"} <= names
    assert {name for name in names - timed if not name.endswith("|help")} == UNMEASURED


def test_every_load_runs(make_node):
    lineup = Lineup(Server.of(make_node(storage__fsync="never").start()))
    loads = read_loads()
    for dataset in DATASETS.values():
        own = [load for load in loads if load.dataset is dataset]
        results = run_loads(own, lineup, min(dataset.sizes[0], 200), seconds=0)
        assert {result.name: result.failure for result in results if not result.ours_us} == {}


@pytest.mark.parametrize(
    ("line", "failure"),
    [
        ("1 GET k", "WRONGTYPE"),
        ("1 LINDEX k 99", "the reply is None"),
        ("1 RPUSH k new", "no steady state"),
        ("1 LPUSH k a ; LPOP k <| GET k", "WRONGTYPE"),
    ],
)
def test_a_faulty_load_fails(shared_cluster, line, failure):
    lineup = Lineup(Server.of(shared_cluster(1).leader()))
    [result] = run_loads([parse_load(DATASETS["list"], line)], lineup, 10, seconds=0)
    assert failure in result.failure


def test_the_report_ranks_the_worst_first_and_flags_growth():
    results = [
        Result("a: constant", 10, "1", "GET k", "Redis", 1, 2),
        Result("a: constant", 100, "1", "GET k", "Redis", 8, 2),
        Result("b: linear", 10, "n", "KEYS *", "modules", 1, 3),
        Result("b: linear", 100, "n", "KEYS *", "modules", 10, 10),
    ]
    ratios, steep = report(results, None).split("grow faster")
    assert "median 1.50, 1 under 0.7, 1 under 1" in ratios
    assert [line.split()[1] for line in ratios.splitlines() if "`" in line] == ["0.25", "1.00", "2.00", "3.00"]
    assert "a: constant | 100" in steep and "linear" not in steep
    assert len(ElementTree.fromstring(draw(results)).findall("{*}circle")) == 4
