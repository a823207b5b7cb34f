"""Builds the migration service and registers its peer RPCs."""

import os
import pwd
import random
import secrets
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from cluster.node.host import Answer as MemberAnswer
from cluster.rack.migration.destination import Arrivals
from esnode.config import Config
from esnode.control.conditions import Plight
from esnode.control.cooling.monitor import HeatWatch
from esnode.control.eviction import Leaving
from esnode.control.executor import Acting
from esnode.federation.service import Peering
from esnode.migration import drain_plan
from esnode.migration.admission import Account, MachineJudge
from esnode.migration.blocked import STAYING, Staying
from esnode.migration.checkpoint_receiver import Luggage
from esnode.migration.checkpoint_sender import Offers
from esnode.migration.checkpoints.blocking import Threads
from esnode.migration.checkpoints.fetch_state import RATE_BYTES_PER_SECOND_MIN, FetchSettings
from esnode.migration.checkpoints.requests import QUESTION, SECRET_BYTES
from esnode.migration.checkpoints.server import Serving
from esnode.migration.checkpoints.staging import Staging, StagingLimits
from esnode.migration.cluster_peers import ClusterNeighbours
from esnode.migration.cluster_scheduler import MACHINE, Seeker
from esnode.migration.evacuation import Evacuator
from esnode.migration.inbound import Answering
from esnode.migration.listing import LISTING, Listing
from esnode.migration.outbound import JOB
from esnode.migration.outbound_manager import Mover
from esnode.migration.ownership import BookRights
from esnode.migration.reclaim import STANDING, Standing
from esnode.migration.replacement import SERVING, Replacer
from esnode.migration.service import Moves, why_closed
from esnode.power.controller import Powering
from esnode.runtime.clock import boottime_seconds, unix_seconds
from esnode.workloads.ids import JobId
from esnode.workloads.local_scheduler import LocalPlacer
from esnode.workloads.manager import Workloads

GIB = 1024**3


def make_moves(
    config: Config,
    work: Workloads,
    peering: Peering,
    acting: Acting,
    heat: HeatWatch,
    power: Powering,
    state_folder: Path,
    tell: Callable[[str, JobId, str], None],
) -> Moves:
    """Build the migration service, without I/O."""
    placer = work.means.placer
    assert isinstance(placer, LocalPlacer)
    neighbours = ClusterNeighbours(peering, state_folder)
    plight = Plight(
        neighbours=neighbours, heat=heat, power=power, work=work, clock=boottime_seconds
    )
    luggage, offers, serving = _luggage(config, work, placer, neighbours, state_folder)
    mover = Mover(
        work=work,
        neighbours=neighbours,
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        checkpoint_of=offers,
        tell=tell,
    )
    seeker = _seeker(work, placer, neighbours, mover)
    answering = _answering(config, work, placer, neighbours, luggage, tell)
    standing = Standing(work=work, neighbours=neighbours, unix_clock=unix_seconds, tell=tell)
    replacer = _replacer(mover, tell)
    rules = Leaving(
        acting, interval_seconds=config.scrape_interval, on_heat_evacuation=heat.exclude
    )
    evacuator = _evacuator(seeker, mover, plight, rules)
    staying = Staying(
        work=work,
        held=lambda: [one for one in evacuator.held if JobId(one.job) not in mover.trips],
        neighbours=neighbours,
    )
    listing = Listing(work=work, neighbours=neighbours, clock=boottime_seconds)
    moves = Moves(
        mover=mover,
        seeker=seeker,
        evacuator=evacuator,
        answering=answering,
        luggage=luggage,
        standing=standing,
        replacer=replacer,
        staying=staying,
        listing=listing,
        neighbours=neighbours,
        is_sending=config.jobs_to_peers,
    )
    placer.refusals = partial(_excluded_gpus, plight, acting)
    placer.why_held_back = moves.why_held_back
    placer.pace_elsewhere = seeker.pace_elsewhere
    work.means.power_shortfall = plight.power_shortfall
    work.means.lay_out = luggage.lay_out
    peering.more_answers |= _answers(answering, standing, replacer, staying, listing)
    peering.more_answers |= {QUESTION: serving.answer}
    peering.more_answers[drain_plan.REQUEST] = partial(drain_plan.answer_peer, seeker)
    return moves


def _excluded_gpus(plight: Plight, acting: Acting) -> dict[str, str]:
    """GPUs that get no new jobs, with the reason: a job placed there would have to move."""
    failing = {} if acting.rules_line("migration") else plight.look().failing
    return {**failing, **plight.heat.refusals()}


def _evacuator(seeker: Seeker, mover: Mover, plight: Plight, rules: Leaving) -> Evacuator:
    return Evacuator(
        work=mover.work,
        mover=mover,
        seeker=seeker,
        condition=plight.look,
        rules=rules,
        clock=boottime_seconds,
        unix_clock=unix_seconds,
    )


def _replacer(mover: Mover, tell: Callable[[str, JobId, str], None]) -> Replacer:
    return Replacer(
        work=mover.work,
        neighbours=mover.neighbours,
        copies=mover.copies,
        is_leaving=lambda job: job in mover.trips,
        unix_clock=unix_seconds,
        tell=tell,
    )


def _seeker(
    work: Workloads, placer: LocalPlacer, neighbours: ClusterNeighbours, mover: Mover
) -> Seeker:
    return Seeker(
        work=work,
        placer=placer,
        neighbours=neighbours,
        mover=mover,
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        rng=random.Random(secrets.randbits(64)),
        why_closed=partial(why_closed, neighbours),
    )


def _answering(
    config: Config,
    work: Workloads,
    placer: LocalPlacer,
    neighbours: ClusterNeighbours,
    luggage: Luggage,
    tell: Callable[[str, JobId, str], None],
) -> Answering:
    closed = partial(why_closed, neighbours)
    judge = MachineJudge(
        work=work,
        placer=placer,
        account=Account(own_uid=os.geteuid(), name_of=_name_of),
        takes=config.jobs_from_peers,
        unix_clock=unix_seconds,
        why_closed=closed,
        check_room=luggage.staging.check_room,
    )
    return Answering(
        work=work,
        placer=placer,
        neighbours=neighbours,
        arrivals=_arrivals(work, judge, neighbours, luggage),
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        why_closed=closed,
        judge=judge,
        tell=tell,
        fetch=luggage.fetch,
    )


def _luggage(
    config: Config,
    work: Workloads,
    placer: LocalPlacer,
    neighbours: ClusterNeighbours,
    state_folder: Path,
) -> tuple[Luggage, Offers, Serving]:
    threads = Threads()
    limits = StagingLimits(
        budget_bytes=config.checkpoint_budget_gib * GIB,
        free_bytes_min=config.checkpoint_free_gib * GIB,
    )
    rate_mib = config.checkpoint_rate_mib_per_second
    rate = max(RATE_BYTES_PER_SECOND_MIN, rate_mib * 1024**2) if rate_mib else None

    luggage = Luggage(
        work=work,
        neighbours=neighbours,
        staging=Staging(state_folder, limits),
        threads=threads,
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        rng=random.Random(secrets.randbits(64)),
        kept_job=lambda job: placer.kept.get(job),
        settings=FetchSettings(rate_bytes_per_second_max=rate),
    )
    serving = Serving(secret=secrets.token_bytes(SECRET_BYTES), threads=threads)
    return luggage, Offers(work, serving, threads, luggage), serving


def _arrivals(
    work: Workloads, judge: MachineJudge, neighbours: ClusterNeighbours, luggage: Luggage
) -> Arrivals:
    def own() -> NodeId | None:
        found = neighbours.own()
        return None if found is None else found.node_id

    return Arrivals(
        own=own,
        rights=BookRights(lambda: work.book, neighbours),
        judge=judge,
        progress_of=luggage.progress_of,
    )


def _answers(
    answering: Answering,
    standing: Standing,
    replacer: Replacer,
    staying: Staying,
    listing: Listing,
) -> dict[str, MemberAnswer]:
    """Return the peer RPC handlers by kind."""

    async def job(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        return [await answering.answer_job(asker.node_id, body)]

    async def machine(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        return [await answering.answer_machine(body)]

    async def stands(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        return [standing.answer(body)]

    async def serving(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        return [await replacer.answer(body)]

    async def stays(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        return [staying.answer(body)]

    async def lists(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        return [listing.answer(body)]

    return {
        JOB: job,
        MACHINE: machine,
        STANDING: stands,
        SERVING: serving,
        STAYING: stays,
        LISTING: lists,
    }


def _name_of(uid: int) -> str | None:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return None
