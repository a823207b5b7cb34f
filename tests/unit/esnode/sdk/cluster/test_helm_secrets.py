"""The Kubernetes Secrets that esnode generates for its Helm chart work in a real cluster.

They hold invite tokens, certificates for renewing nodes' certificates, and an operator key for the
named racks.
"""

import base64
import json

import pytest

from cluster.identity.enrolment import open_invite
from cluster.identity.operator_records import read_signed_record
from cluster.identity.tokens import parse_token
from tests.support.harness.power.power_machines import operators_machine, rack_agent


@pytest.mark.parametrize("is_new", [True, False])
def test_secrets_register_a_key_for_the_named_racks(tmp_path, monkeypatch, is_new):
    machine = operators_machine(tmp_path, monkeypatch)
    with rack_agent(machine) as agent:
        option = "--founder=gpu-01" if is_new else f"--socket={agent.socket_path}"
        result = machine.run("kubernetes", "secrets", "--rack=r01,r02", option)
    assert result.exit_code == 0, result.output
    invites, key = (
        {name: base64.b64decode(data).decode() for name, data in item["data"].items()}
        for item in json.loads(result.stdout)["items"][1:]
    )
    if is_new:
        parts = key.pop("registration").split()
        agent.records.append(read_signed_record(*map(bytes.fromhex, parts)))
        assert invites.pop("node.gpu-01")

    (operator,) = agent.log().operators.values()
    assert (operator.name, operator.permissions.racks) == ("helm", ("r01", "r02"))
    assert len(key) == 3
    assert "authority.key" not in key
    assert sorted(invites) == ["issuer.r01", "issuer.r02", "rack.r01", "rack.r02"]
    assert open_invite(parse_token(invites["rack.r02"])).rights.racks == ("r02",)


@pytest.mark.parametrize(("count", "exit_code"), [(218, 0), (219, 2)])
def test_key_covers_exactly_its_racks_or_is_refused(tmp_path, monkeypatch, count, exit_code):
    racks = tuple(f"r{number:031}" for number in range(count))
    machine = operators_machine(tmp_path, monkeypatch)
    with rack_agent(machine) as agent:
        socket = f"--socket={agent.socket_path}"
        result = machine.run("kubernetes", "secrets", "--rack", ",".join(racks), socket)

    assert (result.exit_code, "--site-key" in result.stderr) == (exit_code, bool(exit_code))
    scopes = [operator.permissions.racks for operator in agent.log().operators.values()]
    assert scopes == ([] if exit_code else [racks])
