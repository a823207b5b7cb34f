"""An operator sets a price for the cluster. `operations` describes how to write an operation."""

from simulations.life.cluster import Cluster
from simulations.life.operations import NODES, operation, restart
from simulations.life.server import Server

_APPLY_SECONDS = 15
"""An agent that has a record applies it at its next tick."""


@operation("prices", 2, node=NODES, price=("0.25", "0.4", "none"), then=("none", "restart"))
def set_price(life: Cluster, node: str, price: str, then: str) -> None:
    """Set or remove the cluster's energy price, and perhaps restart the signing node's agent."""
    key = "energy_price_per_kilowatt_hour"
    command = f"unset --cluster {key}" if price == "none" else f"set --cluster {key}={price}"
    server = life.running(node)
    was_current = life.is_current(server)
    if life.sign(server, f"config {command}").exit_code or not was_current:
        return  # after a fork, either of two prices may win
    if then == "restart":
        restart(life, node, "stop")
    wanted = None if price == "none" else float(price)

    def lacks_price(other: Server) -> bool:
        has_record = other.agent is not None and life.is_current(other)
        return has_record and getattr(other.agent and other.agent.config, key) != wanted

    def without_price() -> list[str]:
        return [name for name, other in life.servers.items() if lacks_price(other)]

    life.wait_for(lambda: life.is_current(server), seconds=_APPLY_SECONDS)
    if not life.wait_for(lambda: not without_price(), seconds=_APPLY_SECONDS):
        life.fail("cluster-price", f"the price is not {price} on {', '.join(without_price())}")
