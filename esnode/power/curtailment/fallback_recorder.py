"""Reports fallbacks as conditions, and puts them on the timeline with the time that each took.

A *condition* is an ongoing state that alerts show, and the *timeline* is the node's event log. An
*episode* lasts from the moment a fallback applies until it is lifted. In *shadow* mode, the agents
only observe.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from cluster.base.structs import replace
from cluster.power.units import PowerDomainId
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.text import watts_text
from esnode.model.codes import EventCode, EventMessage
from esnode.model.documents.fallback import FallbackStatus
from esnode.power.node.controller import PowerController
from esnode.power.node.view import observable_configs, power_status_of
from esnode.power.report.status_rack import describe_domain

_UNMET_SECONDS = 10.0
"""A fallback counts as unmet once the caps have been above it for this long."""


@dataclass(slots=True)
class _Episode:
    began_seconds: float
    proven_seconds: float | None
    """The time of the last readings that showed every feed working."""
    met_seconds: float
    """When the caps were last within the fallback, or else when it began."""
    is_timed: bool = False
    """The time that the caps took to fall has been announced."""


class FallbackRecorder:
    """Follows the fallbacks of all this node's domains."""

    def __init__(self, power: PowerController, emit: Callable[[str], None]) -> None:
        self._power = power
        self._emit = emit
        self._episodes: dict[PowerDomainId, _Episode] = {}

    def conditions(self) -> Iterator[Condition]:
        """Yield the conditions, and announce changes. Call on every tick."""
        fallbacks = self._power.deps.rack_state.fallbacks
        now = self._power.deps.clock()
        for domain_id in sorted(self._episodes.keys() - fallbacks.active.keys()):
            seconds = now - self._episodes.pop(domain_id).began_seconds
            text = f"the fallback of {domain_id} ended after {seconds:,.0f} s"
            if domain_id not in fallbacks.owners:
                self._emit(EventMessage(text, EventCode.FALLBACK_ENDED, domain_id))
        for domain_id in fallbacks.active:
            is_starting = fallbacks.is_starting(domain_id, now) and domain_id not in self._episodes
            if is_starting or domain_id not in observable_configs(self._power):
                continue
            owner = fallbacks.owners.get(domain_id, domain_id)
            watch = fallbacks.watches.get(owner)
            # A circuit's fallback is announced with that of its rack or busway.
            is_announced = owner == domain_id or watch is None
            domain = describe_domain(power_status_of(self._power), domain_id)
            fallback = domain["fallback"]
            assert fallback is not None
            verb = "would fall" if domain["is_shadow"] else "falls"
            text = (
                f"{domain_id} {verb} back to {watts_text(fallback['watts'])}: {fallback['reason']}"
            )
            if domain_id not in self._episodes:
                proven_seconds = watch.proven_seconds if watch else None
                self._episodes[domain_id] = _Episode(now, proven_seconds, now)
                if is_announced:
                    self._emit(EventMessage(text, EventCode.FALLBACK_BEGAN, domain_id))
            if is_announced:
                message = f"The budget of {text}"
                condition = Condition.of(ConditionKind.POWER_FALLBACK, message, domain_id)
                yield replace(condition, cause=fallback["reason"])
            if not domain["is_shadow"]:
                yield from self._check_caps(domain_id, fallback, now)

    def _check_caps(
        self, domain_id: PowerDomainId, fallback: FallbackStatus, now: float
    ) -> Iterator[Condition]:
        """Announce when the caps first meet the fallback, and yield a condition if they do not."""
        episode = self._episodes[domain_id]
        are_caps_met = fallback.get("are_caps_met")
        # A silent node's draw is unknown, but its peers count it at its cap.
        if are_caps_met and fallback["is_met"] is not False:
            episode.met_seconds = now
        elif now - episode.met_seconds > _UNMET_SECONDS:
            text = f"The fallback of {domain_id} is not met: {fallback['cause']}"
            yield Condition.of(ConditionKind.POWER_LIMIT_UNMET, text, domain_id)
        if are_caps_met and not episode.is_timed:
            episode.is_timed = True
            duration = f"{now - episode.began_seconds:.1f} s after it began"
            if episode.proven_seconds is not None:
                duration += f", {now - episode.proven_seconds:.1f} s after the last good readings"
            text = f"the caps of {domain_id} were confirmed within the fallback {duration}"
            self._emit(EventMessage(text, EventCode.FALLBACK_MET, domain_id))
