"""To plan a temporary power limit for a whole site, esnode can read one summary per rack.

The result must be the same as when it reads every node.
"""

import re

import pytest

from cluster.identity.operator_records import OpaqueCommand
from cluster.power.declarations import Declaration, encode_declaration
from cluster.power.ledger.commands import GenesisCommand, Slot, encode_power_command
from cluster.power.units import SHARES_TOTAL
from esnode.sdk import Agent, Operator
from tests.support.builders.power_documents import cluster_nodes, node_id
from tests.support.harness.power.power_machines import found, operators_machine, rack_agent


class Site:
    """A site whose racks r5 to r7 each have one node and a healthy summary. r7 has no budget."""

    def __init__(self, machine, server, session):
        self.machine, self.server, self.session = machine, server, session
        self.grade, self.version = "A", "0.13.0"
        self.nodes = cluster_nodes(7)
        for number, node in enumerate(self.nodes, 1):
            node["rack"] = f"r{number}" if number > 4 else "r01"
            node["power"]["lowest_watts"] = {"value": 1000}
        for number in (5, 6):
            self._create(f"rack:r{number}", 5000, "u1", 1000, [number])
        self._status = server.answers["/v1/cluster"][1]
        self._other_answer, server.answer = server.answer, self._answer

    def add_row(self, slot="r{}/u1", floor_watts=1000, numbers=(5, 6)):
        self._create("row:a", 8000, slot, floor_watts, numbers)
        site = Declaration(domain_id="site:main", budget_watts=28_000, parts=("rack:r01", "row:a"))
        self.session.submit(encode_declaration(site))

    def limit(self, options, *, has_summaries=True):
        """Run `power limit add`, and return its exit code and its output with the timestamps
        removed.
        """
        self._has_summaries, self.has_read_all = has_summaries, False
        words = f"limit add {options} --for 1h --reason grid --yes --wait 0s".split()
        result = self.machine.power(*words)
        return result.exit_code, re.sub(r"\S+\dZ", "TIME", result.stderr).splitlines()

    def _create(self, domain_id, watts, slot, floor_watts, numbers):
        command = GenesisCommand(
            domain_id=domain_id,
            budget_watts=watts,
            margin_ppm=0,
            slots=tuple(
                Slot(name=slot.format(n), floor_watts=floor_watts, node_id=node_id(n))
                for n in numbers
            ),
            shares=tuple((node_id(n), SHARES_TOTAL // len(numbers)) for n in numbers),
        )
        kind, body = encode_power_command(command)
        self.session.submit(OpaqueCommand(kind=kind, body=body))

    def _answer(self, path):
        if path.partition("?")[0] != "/v1/cluster":
            return self._other_answer(path)
        if "nodes=problems" not in path or not self._has_summaries:
            self.has_read_all = True
            return 200, self._status | {"nodes": self.nodes}
        budgeted = [{"id": rack, "domain": {"grade": self.grade}} for rack in ("r01", "r5", "r6")]
        return 200, self._status | {
            "cluster": self._status["cluster"] | {"versions": {self.version: 7}},
            "nodes": self.nodes[:4],
            "racks": [*budgeted, {"id": "r7"}],
            "summarized_racks": ["r5", "r6", "r7"],
        }


@pytest.fixture
def site(tmp_path, monkeypatch):
    machine = operators_machine(tmp_path, monkeypatch)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(machine.home / ".config"))
    with rack_agent(machine) as server, Agent.connect(server.socket_path) as agent:
        found(machine, server)
        server.answers["/v1/power/limits"] = 200, {"schema": "esnode.power_limits/1", "limits": []}
        yield Site(machine, server, Operator(agent)._session)


@pytest.mark.parametrize(
    ("options", "exit_code"),
    [
        ("site --reduce 10%", 0),
        ("site --reduce 95%", 1),
        ("row:a --to 1990W", 1),
        ("row:a --to 1990W --mean", 0),
        ("--all --reduce 10%", 1),
        ("r7 --reduce 10%", 1),
        ("r[5-99] --reduce 10%", 1),
        ("r8 --reduce 10%", 2),
    ],
)
def test_summaries_give_the_same_result_without_reading_every_rack(site, options, exit_code):
    site.add_row()

    result = site.limit(options)

    assert (result[0], site.has_read_all) == (exit_code, False), result
    assert result == site.limit(options, has_summaries=False)


@pytest.mark.parametrize(
    ("row", "facts", "options"),
    [
        ({"floor_watts": 900}, {}, "row:a --to 1900W"),
        ({"slot": "u{}"}, {}, "--all --reduce 10%"),
        ({"numbers": (6, 7)}, {}, "site --reduce 10%"),
        ({}, {"version": "0.12.0"}, "site --reduce 10%"),
        ({}, {"grade": "B"}, "row:a --to 1990W --mean"),
        ({}, {}, "site --reduce 10% --dry-run"),
    ],
    ids=["low-floor", "unnamed-racks", "no-rack-budget", "older-agent", "no-meter", "prediction"],
)
def test_every_rack_is_read_if_the_summaries_cannot_decide(site, row, facts, options):
    site.add_row(**row)
    vars(site).update(facts)

    result = site.limit(options)

    assert site.has_read_all
    assert result == site.limit(options, has_summaries=False)


def test_limit_on_the_mean_names_the_racks_whose_meters_are_unconfirmed(site):
    site.add_row()
    site.grade = "B"

    exit_code, lines = site.limit("site --reduce 10% --mean")

    assert (exit_code, site.has_read_all) == (0, False)
    assert "note: in r5, r6, nodes without a meter will count the whole reserve" in lines
