"""Routes the power core's notifications to the gate, counters, audit log and alarms."""

from cluster.rack.actuator import GateClosed, GateOpened, HardwareRefused
from cluster.rack.power_effects import Effect, EmergencyChanged, EntryPersisted, PowerAlarm
from esnode.power.dependencies import PowerDependencies, log
from esnode.power.ledger_audit import describe_entry


def report_effect(effect: Effect, means: PowerDependencies) -> None:
    """Report one effect."""
    match effect:
        case EntryPersisted(currency=currency, entry=entry):
            means.counts[type(entry).__name__] += 1
            if (described := describe_entry(entry)) is not None:
                kind, fields = described
                means.audit.add(kind, currency=currency, **fields)
        case EmergencyChanged(currency=currency, cut_ppm=cut_ppm, reason=reason):
            means.counts["emergencies"] += 1
            log.warning("power_emergency", currency=currency, cut_ppm=cut_ppm, detail=reason)
            means.audit.add("emergency", currency=currency, cut_ppm=cut_ppm, reason=reason)
            means.tell(
                f"{currency}: emergency power throttle is now {cut_ppm / 10_000:.1f}%: {reason}"
            )
        case PowerAlarm(line=line):
            means.alarm(line)
        case GateOpened():
            means.gate.open(is_governed=True)
            means.audit.add("gate", is_open=True)
        case GateClosed(reason=reason):
            means.gate.close(reason, is_governed=True)
            means.audit.add("gate", is_open=False, reason=reason)
        case HardwareRefused(wanted_watts=wanted, in_force_watts=in_force):
            means.counts["refusals"] += 1
            means.audit.add("refused", wanted_watts=wanted, in_force_watts=in_force)
            log.warning("power_refused", wanted_watts=wanted, in_force_watts=in_force)
        case _:
            pass
