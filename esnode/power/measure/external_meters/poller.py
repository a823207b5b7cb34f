"""Polls this node's meters, each in its own task. Imported only if a meter is configured.

A *meter* is a network device, such as a PDU, that a `[[drivers]]` table describes. Several nodes of
a rack can have a table for the same meter. Normally only two of them poll it, because a PDU cannot
serve a whole rack; the others are in *standby*.
"""

from collections.abc import Callable, Mapping, Sequence

import structlog
import trio

from cluster.power.meter import MeterReport, MeterState
from esnode.config.meters import GOSSIPED_ROLES, parse_meters
from esnode.drivers.meters.meter import NetworkMeter, empty_status
from esnode.model.readings.meters import MeterStatus

log = structlog.get_logger("esnode.meters")

DENIED_RETRY_SECONDS = 60.0
"""BMCs lock an account after a few failed logins."""
STANDBY_SECONDS = 1.0
"""How often a node in standby checks whether it must read the meter itself."""
SKIPPED = "the rack or nodes key of these [[drivers]] tables does not match this node"


class MeterPoller:
    """The meters of one configuration."""

    def __init__(
        self,
        tables: Sequence[Mapping[str, object]],
        *,
        node: str,
        rack: str,
        is_covered: Callable[[str], bool],
    ) -> None:
        """`is_covered` returns whether enough other nodes read the rack meter with that ID."""
        specs, self._invalid = parse_meters(tables)
        self._meters = [NetworkMeter(spec) for spec in specs if spec.applies_to(node, rack)]
        if skipped := len(specs) - len(self._meters):
            log.info("meters_skipped", count=skipped, node=node, rack=rack, detail=SKIPPED)
        self._is_covered = is_covered
        self._standby: set[str] = set()

    async def run(self) -> None:
        """Poll until cancelled."""
        for table in self._invalid:
            log.error("meter_invalid", detail=str(table))
        async with trio.open_nursery() as nursery:
            for meter in self._meters:
                if meter.spec.is_enabled:
                    nursery.start_soon(self._poll, meter, nursery)

    def statuses(self) -> tuple[MeterStatus, ...]:
        """Return the status of every meter, and of every invalid table."""
        state = MeterState.MISCONFIGURED
        invalid = (
            MeterStatus(
                id=error.name, protocol="", role="sensor", state=state, reason=error.problem
            )
            for error in self._invalid
        )
        return (*map(self._status, self._meters), *invalid)

    def reports(self, role: str = "rack") -> tuple[MeterReport, ...]:
        """Return the readings of a role's meters, for gossip."""
        return tuple(self._report(meter) for meter in self._meters if meter.spec.role == role)

    def _report(self, meter: NetworkMeter) -> MeterReport:
        status = self._status(meter)
        return MeterReport(
            id=status.id,
            fingerprint=meter.spec.fingerprint,
            state=status.state,
            watts=status.watts,
            age_seconds=status.age_seconds or 0.0,
            max_age_seconds=meter.spec.max_age_seconds,
            interval_seconds=meter.spec.interval_seconds,
        )

    def _status(self, meter: NetworkMeter) -> MeterStatus:
        if not meter.spec.is_enabled:
            return empty_status(meter.spec, MeterState.DISABLED)
        if meter.name in self._standby:
            return empty_status(meter.spec, MeterState.STANDBY, "two other nodes read this meter")
        return meter.status()

    async def _poll(self, meter: NetworkMeter, nursery: trio.Nursery) -> None:
        """Read one meter at its interval, and log each change of its state."""
        logged_state = MeterState.PENDING
        try:
            while True:
                await self._wait_while_covered(meter)
                started_at = trio.current_time()
                await meter.read()
                if meter.are_currents_due:
                    nursery.start_soon(meter.read_currents)
                status = meter.status()
                if status.state is not logged_state:
                    logged_state = status.state
                    emit = log.warning if logged_state.is_fault else log.info
                    emit(
                        "meter_state",
                        meter=meter.name,
                        state=str(logged_state),
                        detail=status.reason,
                    )
                if status.state is MeterState.DENIED:
                    await trio.sleep(DENIED_RETRY_SECONDS)
                await trio.sleep_until(started_at + meter.spec.interval_seconds)
        finally:
            meter.close()

    async def _wait_while_covered(self, meter: NetworkMeter) -> None:
        """Stand by, with the connection closed, while enough other nodes read the meter."""
        while meter.spec.role in GOSSIPED_ROLES and self._is_covered(meter.name):
            if meter.name not in self._standby:
                self._standby.add(meter.name)
                meter.close()
            await trio.sleep(STANDBY_SECONDS)
        self._standby.discard(meter.name)
