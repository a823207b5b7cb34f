"""Where a dead node's job resumes, and when the target node may take it over."""

import pytest

from cluster.base.structs import replace
from cluster.migration.commands import Reclaim
from esnode.jobs.cluster.recovery.backups import merged
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.cluster.recovery.reclaim import may_take
from esnode.jobs.cluster.recovery.recovery import HeldBackup, plan_recovery
from esnode.jobs.model.updates import updated_spec
from tests.support.builders.job_backups import HOLDER, JOB, OTHER, OWNER, SPEC, backup, job, stopped

OFF = [OWNER.hex()]
RECLAIM = Reclaim(job=JOB, epoch=1001, from_node=OWNER, to_node=HOLDER, evidence="")


def held(node=HOLDER, stored=None, **fields):
    stored = stored or backup()
    return node, HeldBackup(backup=stored.public(), has_spec=bool(stored.work), **fields)


def record(phase="", epoch=0, reclaimed_epoch=0, **fields):
    return PeerJobRecord(
        job=JOB, epoch=epoch, phase=phase, reclaimed_epoch=reclaimed_epoch, **fields
    )


def test_holder_that_sees_the_checkpoint_is_preferred():
    holders = [held(resumes_from="checkpoint"), held(OTHER, resumes_from="start")]

    plan = plan_recovery(holders, {}, None, OFF)

    assert (plan.to_node, plan.epoch, plan.is_signed) == (HOLDER, 1001, False)


@pytest.mark.parametrize(("old", "new"), [(HOLDER, OTHER), (OTHER, HOLDER)])
def test_unsupported_holder_gets_a_job_only_to_save_it(old, new):
    def destination(*holders):
        return plan_recovery(holders, {}, None, OFF, unsupported={old}).to_node

    assert destination(held(old), held(new)) == new
    assert destination(held(old)) == old
    assert destination(held(old, resumes_from="checkpoint"), held(new, resumes_from="start")) == old


def test_stopped_job_never_goes_to_a_holder_that_missed_the_stop():
    stale = held(OTHER, resumes_from="checkpoint")

    plan = plan_recovery([stale, held(stored=backup(stopped()))], {}, None, OFF)
    without_spec = plan_recovery([stale, held(stored=backup(stopped()).public())], {}, None, OFF)

    assert (plan.to_node, plan.stopped_state) == (HOLDER, "stopped")
    assert without_spec.to_node is None


def test_resumed_job_goes_to_the_holder_that_knows_of_the_resume():
    stale = held(OTHER, backup(stopped()), resumes_from="checkpoint")

    plan = plan_recovery([stale, held(stored=backup(resumes=1))], {}, None, OFF)

    assert (plan.to_node, plan.stopped_state) == (HOLDER, "")


def test_new_epoch_exceeds_every_known_epoch():
    assert plan_recovery([held()], {OTHER: record("declined", 7)}, None, OFF).epoch == 1007


@pytest.mark.parametrize(
    ("holders", "known"),
    [
        pytest.param([held(), held(OTHER, backup().closed())], record(), id="closed"),
        pytest.param([held(stored=backup(node=OTHER.hex()))], record(), id="on a live node"),
        pytest.param([held()], record("running", 2), id="runs on a peer"),
        pytest.param([held()], record("ended", 2), id="ended on a peer"),
        pytest.param([held()], record("unreadable", 2), id="may run on a peer"),
        pytest.param([held()], record("handed", 3, to_node=HOLDER.hex()), id="in transit"),
        pytest.param([held()], record("gone", 3, to_node=HOLDER.hex()), id="sent to a live node"),
    ],
)
def test_job_that_is_not_on_the_dead_node_has_no_plan(holders, known):
    assert plan_recovery(holders, {OTHER: known}, None, OFF) is None


@pytest.mark.parametrize(
    "known",
    [
        pytest.param(record("handed", 3, to_node=OWNER.hex()), id="sent to the dead node"),
        pytest.param(record("handed", 3), id="sent to nobody"),
        pytest.param(record("handed", 0, to_node=HOLDER.hex()), id="an earlier migration"),
        pytest.param(record("gone", 1, to_node=HOLDER.hex()), id="gone in the backup's epoch"),
        pytest.param(record("gone", 3, 3, to_node=HOLDER.hex()), id="taken by a reclaim"),
        pytest.param(record("ended", 0), id="ended in an earlier epoch"),
    ],
)
def test_record_that_shows_no_live_owner_does_not_hide_a_job(known):
    """A dead node's job is recovered unless a peer knows that a live node has taken it over.

    Any other information that a peer has about the job must not prevent the recovery, or the job
    would be lost.
    """
    assert plan_recovery([held()], {OTHER: known}, None, OFF).to_node == HOLDER


def test_completed_reclaim_is_not_used_again():
    """An operator's signed command that moves a job away from a dead node works only once.

    If the job's new node dies too, the operator must sign a new command.
    """
    recovered = backup(epoch=RECLAIM.epoch, node=HOLDER.hex())
    holders = [held(stored=recovered), held(OTHER, recovered, resumes_from="checkpoint")]

    plan = plan_recovery(holders, {}, RECLAIM, [HOLDER.hex()])

    assert (plan.to_node, plan.epoch, plan.is_signed) == (OTHER, 2001, False)


@pytest.mark.parametrize(
    ("holder", "reason"),
    [
        (held(stored=backup().public("pinned")), "pinned"),
        (held(refusal="no such user"), "cannot run it: no such user"),
        (held(is_confirmed=False), "it may have ended"),
    ],
)
def test_unrecoverable_job_is_listed_with_its_reason(holder, reason):
    plan = plan_recovery([holder], {}, None, OFF)

    assert plan.to_node is None
    assert reason in plan.reason
    assert plan.may_have_ended == (not holder[1].is_confirmed)


def test_repeated_recovery_keeps_the_signed_reclaim():
    plan = plan_recovery([held(), held(OTHER, resumes_from="checkpoint")], {}, RECLAIM, OFF)

    assert (plan.to_node, plan.epoch, plan.is_signed) == (HOLDER, 1001, True)


def test_job_whose_new_owner_died_too_is_reclaimed_again():
    plan = plan_recovery([held(OTHER)], {}, RECLAIM, [HOLDER.hex()])

    assert (plan.to_node, plan.epoch, plan.is_signed) == (OTHER, 2001, False)


@pytest.mark.parametrize(
    "difference",
    [
        {"reclaimed_epoch": 0},
        {"reclaimed_to": OTHER.hex()},
        {"phase": "running", "epoch": 2},
        {"phase": "gone", "epoch": 1002},
        {"phase": "unreadable", "epoch": 1},
        {"is_busy": True},
    ],
    ids=str,
)
def test_one_dissenting_peer_blocks_a_reclaim(difference):
    agreeing = record(reclaimed_epoch=1001, reclaimed_to=HOLDER.hex())

    assert may_take(RECLAIM, [agreeing])
    assert not may_take(RECLAIM, [agreeing, None])
    assert not may_take(RECLAIM, [agreeing, replace(agreeing, **difference)])


def test_a_superseded_spec_is_neither_kept_nor_recovered():
    old = backup()
    updated = backup(job(updated_spec(SPEC, {"command": ["corrected"]})))
    copies = [
        (HOLDER, HeldBackup(backup=old.public(), has_spec=True, resumes_from="checkpoint")),
        (OTHER, HeldBackup(backup=updated.public(), has_spec=False)),
    ]

    assert plan_recovery(copies, {}, None, [OWNER.hex()]).to_node is None
    assert merged(old, updated.public()).work == b""
    assert merged(updated, old) == updated
