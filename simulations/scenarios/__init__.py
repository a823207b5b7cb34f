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
    tell: Callable[[ScenarioContext], None]
    nodes_min: int = NODES_MIN
    nodes_max: int = 2_000
    """Memory is quadratic unless the fleet starts from a shared baseline."""

    @property
    def summary(self) -> str:
        """The scenario's one-line description."""
        return " ".join((self.tell.__doc__ or "").split())


_ALL = (
    Scenario(name="mass-join", tell=lifecycle.mass_join),
    Scenario(name="crash", tell=lifecycle.crash, nodes_min=4, nodes_max=NODES_MAX),
    Scenario(name="rack-power-loss", tell=lifecycle.rack_power_loss, nodes_min=5),
    Scenario(name="loss", tell=networks.loss),
    Scenario(name="partition-heal", tell=networks.partition_heal),
    Scenario(name="pauses", tell=machines.pauses, nodes_min=4),
    Scenario(name="flapping", tell=machines.flapping, nodes_min=4),
    Scenario(name="rolling-restart", tell=lifecycle.rolling_restart),
    Scenario(name="slow-cpus", tell=machines.slow_cpus, nodes_min=4),
    Scenario(name="overloaded", tell=machines.overloaded, nodes_min=20, nodes_max=FULL_PEERS_MAX),
    Scenario(name="crowded", tell=machines.crowded, nodes_min=4, nodes_max=FULL_PEERS_MAX),
    Scenario(name="forger", tell=attacks.forger, nodes_min=6),
    Scenario(name="replayer", tell=attacks.replayer, nodes_min=4),
    Scenario(name="cloned-node", tell=attacks.cloned_node, nodes_min=4),
    Scenario(name="revocation", tell=operators.revocation, nodes_min=4, nodes_max=FULL_PEERS_MAX),
    Scenario(name="invites", tell=operators.invites, nodes_min=6, nodes_max=FULL_PEERS_MAX),
    Scenario(name="one-way-loss", tell=networks.one_way_loss, nodes_min=4),
    Scenario(name="grey-failure", tell=networks.grey_failure, nodes_min=4),
    Scenario(name="states", tell=networks.states),
    Scenario(name="idle", tell=lifecycle.idle, nodes_max=NODES_MAX),
)

SCENARIOS = {scenario.name: scenario for scenario in _ALL}
