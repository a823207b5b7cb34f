"""What thermal care proposes to do about one GPU, rung by rung, with its evidence.

Pure. Its own file because it is the ladder that people read before they allow it: keep new work
away; less power; have the work save; stop what may run elsewhere. Each rung is a rule of its own,
so that each has its own cool-down and its own line in the audit. It must not know how any of it is
done.
Source: the requirements of thermal care.
"""

from cluster.base.structs import dataclass
from esnode.control.cooling.policy import Care
from esnode.control.guardrails.types import THERMAL, Evidence, Proposal
from esnode.readings.thermal_severity import Look

NO_NEW_WORK = "no-new-work"
LESS_POWER = "less-power"
DRAIN = "drain"
STOP = "stop"

PROMISE_SECONDS = 7200.0
"""By then a job that was stopped is to be on again: from then on it counts as aged to the full."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HotJob:
    """A job on a hot GPU."""

    id: str
    name: str
    owner: str
    can_save: bool
    """It saves its state when asked."""
    why_it_stays: str
    """Why it may not be stopped; empty where it may."""

    @property
    def shown(self) -> str:
        """For people."""
        return f"{self.name} ({self.id[-8:]})"


def evidence_of(care: Care, *, now: float, interval_seconds: float) -> tuple[Evidence, ...]:
    """What the sensors of a GPU say, each with its age; nothing where they say nothing."""
    look = care.look
    if look is None:
        return ()
    age, source = max(0.0, now - look.at_seconds), f"gpu {care.gpu}"
    found = [
        Evidence(
            what=f"{warmth.sensor} temperature" if warmth.sensor != "margin" else "margin to limit",
            value=warmth.celsius if warmth.sensor != "margin" else -warmth.celsius,
            unit="C",
            age_seconds=age,
            interval_seconds=interval_seconds,
            source=source,
        )
        for warmth in look.warmths
    ]
    if look.is_slowed_by_heat:
        found.append(
            Evidence(
                what="slowed down by its own thermal protection",
                value="yes",
                age_seconds=age,
                interval_seconds=interval_seconds,
                source=source,
            )
        )
    return tuple(found)


def keep_away(care: Care, facts: tuple[Evidence, ...]) -> Proposal:
    """No new work on it."""
    return Proposal(
        feature=THERMAL.name,
        rule=NO_NEW_WORK,
        target=f"gpu {care.gpu}",
        action="give it no new work",
        evidence=facts,
        expects="what is on it goes on; it gets no more",
        about=(care.gpu,),
    )


def less_power(
    care: Care, facts: tuple[Evidence, ...], *, in_force: Evidence, jobs: tuple[HotJob, ...]
) -> Proposal:
    """Its limit down, and on from there while it stays hot; back up by steps once it is well."""
    return Proposal(
        feature=THERMAL.name,
        rule=LESS_POWER,
        target=f"gpu {care.gpu}",
        action=f"lower its power limit to {care.ceiling_watts} W, and further while it stays hot",
        evidence=(*facts, in_force),
        expects="it cools; the limit goes back up by 2 % every 30 s once it is well",
        about=(care.gpu, *_names(jobs)),
    )


def drain(care: Care, facts: tuple[Evidence, ...], jobs: tuple[HotJob, ...]) -> Proposal:
    """The work on it saves while it still runs."""
    who = ", ".join(job.shown for job in jobs)
    return Proposal(
        feature=THERMAL.name,
        rule=DRAIN,
        target=f"gpu {care.gpu}",
        action=f"have {who} save, and start nothing there",
        evidence=facts,
        expects="little work is lost if it has to stop",
        about=(care.gpu, *_names(jobs)),
    )


def stop(care: Care, facts: tuple[Evidence, ...], job: HotJob) -> Proposal:
    """A job off it: saved if it can, stopped with its own grace, and back into the queue."""
    how = (
        "L4: let it save, stop it" if job.can_save else "L6: stop it, it runs again from its start"
    )
    return Proposal(
        feature=THERMAL.name,
        rule=STOP,
        target=f"job {job.id}",
        action=f"{how}, queue it again",
        evidence=facts,
        expects=(
            f"GPU {care.gpu} cools; the job goes on elsewhere, within "
            f"{PROMISE_SECONDS / 3600:g} h at the latest"
        ),
        about=(care.gpu, job.name),
        gpu_owners=(job.owner,),
    )


def _names(jobs: tuple[HotJob, ...]) -> tuple[str, ...]:
    """All under which people may ask for them."""
    return (*(job.id for job in jobs), *(job.name for job in jobs))


def limit_evidence(
    gpu: str, watts: int | None, *, age_seconds: float, interval_seconds: float
) -> Evidence:
    """The limit that is in force now; unknown where the device does not say."""
    return Evidence(
        what="power limit in force",
        value=None if watts is None else float(watts),
        unit="W",
        age_seconds=age_seconds,
        interval_seconds=interval_seconds,
        source=f"gpu {gpu}",
    )


def effect_line(before: Care, after: Care | None) -> str:
    """Watts and degrees, then and now; what is not known is a dash."""
    then, now = _figures(before.look), _figures(None if after is None else after.look)
    named = zip(("draw", "core", "margin"), then, now, ("W", "C", "C"), strict=True)
    return ", ".join(
        f"{what} {_whole(was)} -> {_whole(is_now)} {unit}" for what, was, is_now, unit in named
    )


def _figures(look: Look | None) -> tuple[float | None, float | None, float | None]:
    if look is None:
        return None, None, None
    return look.draw_watts, look.core_celsius, look.margin_celsius


def _whole(value: float | None) -> str:
    return "-" if value is None else f"{value:.0f}"
