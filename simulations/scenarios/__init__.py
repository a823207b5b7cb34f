"""Membership scenarios. Each function's docstring is its summary in `list`."""

from collections.abc import Callable

from cluster.base.structs import dataclass
from simulations.harness import FULL_PEERS_MAX, ScenarioContext
from simulations.scenarios import attacks, lifecycle, machines, networks, operators

NODES_MIN = 2
NODES_MAX = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A named scenario and its supported fleet sizes."""

    name: str
    script: Callable[[ScenarioContext], None]
    nodes_min: int = NODES_MIN
    nodes_max: int = 2_000
    """Memory is quadratic unless the fleet starts from a shared baseline."""

    @property
    def summary(self) -> str:
        """The scenario's one-line description."""
        return " ".join((self.script.__doc__ or "").split())


_ALL = (
    Scenario(name="mass-join", script=lifecycle.mass_join),
    Scenario(name="crash", script=lifecycle.crash, nodes_min=4, nodes_max=NODES_MAX),
    Scenario(name="rack-power-loss", script=lifecycle.rack_power_loss, nodes_min=5),
    Scenario(name="loss", script=networks.loss),
    Scenario(name="partition-heal", script=networks.partition_heal),
    Scenario(name="pauses", script=machines.pauses, nodes_min=4),
    Scenario(name="flapping", script=machines.flapping, nodes_min=4),
    Scenario(name="rolling-restart", script=lifecycle.rolling_restart),
    Scenario(name="slow-cpus", script=machines.slow_cpus, nodes_min=4),
    Scenario(name="overloaded", script=machines.overloaded, nodes_min=20, nodes_max=FULL_PEERS_MAX),
    Scenario(name="crowded", script=machines.crowded, nodes_min=4, nodes_max=FULL_PEERS_MAX),
    Scenario(name="forger", script=attacks.forger, nodes_min=6),
    Scenario(name="replayer", script=attacks.replayer, nodes_min=4),
    Scenario(name="cloned-node", script=attacks.cloned_node, nodes_min=4),
    Scenario(name="revocation", script=operators.revocation, nodes_min=4, nodes_max=FULL_PEERS_MAX),
    Scenario(name="invites", script=operators.invites, nodes_min=6, nodes_max=FULL_PEERS_MAX),
    Scenario(name="one-way-loss", script=networks.one_way_loss, nodes_min=4),
    Scenario(name="grey-failure", script=networks.grey_failure, nodes_min=4),
    Scenario(name="states", script=networks.states),
    Scenario(name="idle", script=lifecycle.idle, nodes_max=NODES_MAX),
)

SCENARIOS = {scenario.name: scenario for scenario in _ALL}
