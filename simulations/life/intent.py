"""Checks, after each signed record, that no bound rises unless the running command asked for it."""

from collections.abc import Callable
from math import inf

from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.domain_config import DomainConfig
from esnode.power.site.file import load_site
from esnode.power.wiring.ids import is_circuit_domain
from simulations.life.cluster import Cluster
from simulations.life.server import Server

_APPLY = "power site apply "


class IntentCheck:
    """Compares each change of a budget with the text of the command that signed it.

    It uses none of the product's rules for cuts, so a mistake in those cannot hide here.
    """

    def __init__(self, life: Cluster, capped_watts: Callable[[str], float]) -> None:
        self._life = life
        self._capped_watts = capped_watts
        self._cuts: dict[str, int] = {}
        """The budgets that were lowered by hand."""
        self._tightened: dict[str, int] = {}
        """The bounds that the running `site apply` has lowered or created."""
        self._created: set[str] = set()
        """The circuits that the running command has created. A second record adds their peak."""
        life.on_sign = self._begin
        life.on_change = self._check

    def _begin(self) -> None:
        self._created.clear()
        if self._life.command.startswith(_APPLY):
            self._tightened.clear()
            if "--undo-cuts" in self._life.command:
                self._cuts.clear()

    def _check(self, server: Server, before: DomainConfig | None, after: DomainConfig) -> None:
        name = domain_argument(after.domain_id)
        command = self._life.command
        before = None if before is None or before.is_removed else before
        if is_circuit_domain(name) and before is None:
            self._created.add(name)
        is_wired = after.is_removed or command.startswith(_APPLY) or name in self._created
        if is_circuit_domain(name) and is_wired:
            return  # the wiring decides, and the invariants check each breaker against it
        if command.startswith(_APPLY):
            self._check_apply(server, name, before, after)
        elif before is None:
            return
        elif command.startswith((f"power budget set {name} ", f"power budget remove {name} ")):
            if after.budget_watts < before.budget_watts:
                self._cuts[name] = after.budget_watts
            elif after.budget_watts > before.budget_watts:
                self._cuts.pop(name, None)
                self._tightened.pop(name, None)
        elif after.budget_watts > before.budget_watts or after.limit_watts > before.limit_watts:
            self._fail(f"`{command}` raises {name} to {after.limit_watts} W")

    def _check_apply(
        self, server: Server, name: str, before: DomainConfig | None, after: DomainConfig
    ) -> None:
        if before is None or after.limit_watts < before.limit_watts:
            self._tightened[name] = after.limit_watts
        elif after.is_removed or after.released - before.released:
            self._check_departure(server, name, after)
        elif after.budget_watts > self._cuts.get(name, inf):
            self._fail(f"site apply raises {name} above its cut to {self._cuts[name]} W")
        elif after.budget_watts > before.budget_watts:
            for other, allowed in self._tightened.items():
                if (watts := self._capped_watts(other)) > allowed:
                    self._fail(
                        f"{name} is raised while {other} may draw {watts:.0f} of {allowed} W"
                    )

    def _check_departure(self, server: Server, name: str, config: DomainConfig) -> None:
        life = self._life
        member = server.member
        self._tightened.clear()  # the later steps wait for nothing that is checked here
        declared = load_site(str(life.site_file)).get(config.domain_id)
        if self._cuts.get(name, inf) < (declared.budget_watts if declared else inf):
            self._fail(f"site apply takes a rack out of the cut of {name}")
        known = {limit.id for limit in member.peer.roster.limit_log.limits} if member else set()
        for limit in life.expected.limits:
            if limit.rack == name and limit.id in known and life.now < limit.end_seconds - 1:
                self._fail(f"site apply takes a rack out of limit {limit.id} on {name}")

    def _fail(self, detail: str) -> None:
        self._life.fail("unasked-raise", detail)
