"""Some Python functions of the command line have moved their logic to esnode's library.

Programs that call them by their old names still get the same return values and exits.
"""

import importlib

import pytest

from cluster.identity.credentials import load_operator
from cluster.rack.ledger.commands import ChangePrepared
from esnode.cli.cluster.admission import OperatorSession
from esnode.client import socket_endpoint
from tests.support.builders.power_documents import RACK
from tests.support.harness.power_machines import charter, found, operators_machine, rack_agent


def test_released_power_functions_return_or_exit(tmp_path, monkeypatch, capsys):
    client = importlib.import_module("esnode.cli.power.client")
    changes = importlib.import_module("esnode.cli.power.changes")
    machine = operators_machine(tmp_path, monkeypatch)
    with rack_agent(machine) as agent:
        found(machine, agent)
        door, keys = socket_endpoint(agent.socket_path), load_operator(machine.keys)
        session = OperatorSession(door=door, path=machine.keys, folder=keys)
        context = client.fetch_power_context(session)

        assert (session.door, session.folder) == (door, keys)
        assert (
            client.poll_power_context(session, context, lambda now: now.known_of(RACK)) == context
        )
        assert changes.fetch_domain(session, context, RACK) == context.known_of(RACK)
        assert client.follow(door, "0s", lambda power: (False, ""))
        assert not client.follow(door, "0.01s", lambda power: (False, "late"))
        with pytest.raises(SystemExit, match="2"):
            context.known_of("row:a")
        with pytest.raises(SystemExit, match="1"):
            changes.apply_change(
                session, context, ChangePrepared(currency=RACK, margin_ppm=9), "0s"
            )

        assert "The change is pending" in capsys.readouterr().err
        assert charter(agent).layout.pending
