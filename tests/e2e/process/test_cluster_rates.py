"""An operator sets prices once, for a cluster of real agents."""

import json
import signal
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import eventually, run_esnode
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = NAMES
ENERGY, GPU, CURRENCY = (
    "energy_price_per_kilowatt_hour",
    "gpu_price_per_hour",
    "energy_price_currency",
)


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, NAMES[:1], ("--scrape-interval=500ms",))
        rack.form()
        yield rack


def esnode(rack, *words, on=ONE, code=0, **environment):
    done = run_esnode(rack.folder, f"--state-dir={rack.state_dir(on)}", *words, **environment)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def join(rack, name, **environment):
    agent = rack.start(name, **environment)
    rack.run("cluster", "join", "--name", name, "--token-file", f"{rack.folder}/token", on=name)
    eventually(lambda: assert_alive(rack, name))
    return agent


def assert_alive(rack, name):
    nodes = rack.agents[ONE].get("/v1/cluster").json()["nodes"]
    assert any(node["name"] == name and node["version"] for node in nodes)


def wait_for_currencies(agent, *expected):
    """The cost metric exists once the node has a price, and names that price's currency."""

    def check():
        labels = agent.samples("esnode_energy_cost_total")
        assert list(labels) == [f'{{currency="{currency}"}}' for currency in expected]

    eventually(check)


def test_prices_reach_a_late_joiner_and_rank_below_a_nodes_own(rack):
    own = join(rack, TWO, ESNODE_GPU_PRICE_PER_HOUR="9")

    said = esnode(
        rack, "config", "set", "--cluster", f"{ENERGY}=0.3", f"{GPU}=2", f"{CURRENCY}=EUR"
    )

    assert f"{TWO}: its own currency is USD, so it takes no price in EUR" in said
    late = join(rack, THREE)
    wait_for_currencies(late, "EUR")
    wait_for_currencies(rack.agents[ONE], "EUR")
    eventually(lambda: assert_cluster_rates(own, {ENERGY: 0.3, GPU: 2, CURRENCY: "EUR"}))
    wait_for_currencies(own)
    shown = json.loads(esnode(rack, "config", "show", "--json", on=THREE))["values"]
    assert [(one["key"], one["value"]) for one in shown if one["source"] == "cluster"] == [
        (ENERGY, 0.3),
        (CURRENCY, "EUR"),
        (GPU, 2),
    ]

    late.process.send_signal(signal.SIGHUP)
    late.wait_for_event("reload_applied")
    assert esnode(rack, "config", "show", GPU, on=THREE) == "2\n"
    wait_for_currencies(late, "EUR")

    esnode(rack, "config", "unset", "--cluster", ENERGY)
    wait_for_currencies(late)
    assert f"not set: {ENERGY}" in " ".join(esnode(rack, "cluster", "log").split())


def assert_cluster_rates(agent, expected):
    assert agent.get("/v1/settings").json()["rates"]["cluster"] == expected


def test_bad_key_or_value_changes_nothing(rack):
    esnode(rack, "config", "set", "--cluster", f"{GPU}=2")
    log = rack.agents[ONE].get("/v1/cluster/operator-log").json()["records"]

    for words, error in (
        (["control_mode=enforce"], "'control_mode' cannot be set for a cluster"),
        ([f"{ENERGY}=0.3", "state_dir=/x"], "'state_dir' cannot be set for a cluster"),
        ([f"{ENERGY}=-1"], "must not be below 0"),
        ([f"{CURRENCY}=EUR"], "set or unset each price in the same command"),
    ):
        assert error in esnode(rack, "config", "set", "--cluster", *words, code=2)
    assert "nothing to change" in esnode(rack, "config", "set", "--cluster", f"{GPU}=2.0")

    assert rack.agents[ONE].get("/v1/cluster/operator-log").json()["records"] == log
    assert not (rack.folder / "esnode.toml").exists()


def test_different_control_modes_are_noted_and_degrade_nothing(rack):
    join(rack, TWO, ESNODE_CONTROL_MODE="enforce")

    def check():
        status = esnode(rack, "cluster", "status")
        assert f"control_mode is enforce on {TWO}, but not on {ONE}" in " ".join(status.split())

    eventually(check)
    table = esnode(rack, "nodes", "--columns", "node,modes")
    assert [line.split()[1:] for line in table.splitlines() if line.startswith(NAMES)] == [
        ["observe", "power=enforce"],
        ["enforce"],
    ]


@pytest.mark.slow
def test_last_release_relays_the_prices_and_takes_them_after_its_upgrade(rack, release):
    old = join(rack, TWO, **release.environment)

    said = esnode(rack, "config", "set", "--cluster", f"{ENERGY}=0.3")

    assert f"{TWO}: the agent is too old" in said

    def has_the_record():
        logs = [one.get("/v1/cluster/operator-log").json() for one in (old, rack.agents[ONE])]
        first, second = ([item["payload"] for item in log["records"]] for log in logs)
        assert first == second

    eventually(has_the_record)
    assert all(node["version"] for node in old.get("/v1/cluster").json()["nodes"])
    old.end()
    upgraded = rack.start(TWO)
    wait_for_currencies(upgraded, "USD")
    upgraded.end()
    rolled_back = rack.start(TWO, **release.environment)
    eventually(lambda: assert_alive(rack, TWO))
    assert rolled_back.get("/v1/cluster/operator-log").json()["records"]
