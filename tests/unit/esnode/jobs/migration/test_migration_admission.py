"""Permanent and temporary reasons to refuse an inbound job."""

import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio
import trio.testing

from cluster.base.ids import NodeId
from esnode.jobs.migration.admission import (
    TAKES_ALL,
    JobAdmission,
    LocalAccounts,
    with_healthy_gpus,
)
from esnode.jobs.migration.job_wire import encode_job
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.machine import NodeName
from esnode.jobs.placement.rules.filters import GIB, usable_gpus
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB, NOW
from tests.support.builders.placing_places import gpu, machine

SOURCE = NodeId(b"g" * 16)
SPEC = JobSpec(name="train", command=("true",))
NEED = ResourceRequest(job="a", gpu_count=1, gpu_models=("h100",), gpu_memory_bytes=40 * GIB)


def test_temporarily_hot_or_unreadable_gpu_does_not_decline_a_job() -> None:
    silent = replace(gpu(0), is_up=False, model="", memory_total_bytes=None)
    hot = replace(gpu(1), margin_celsius=0.0)
    away = replace(gpu(2), is_taking_work=False)
    place = replace(machine(), gpus=(silent, hot, away))

    assert usable_gpus(NEED, place) == ()
    assert len(usable_gpus(NEED, with_healthy_gpus(place, NEED))) == 3


def test_permanently_unsuitable_gpu_stays_unusable() -> None:
    small = replace(gpu(0), memory_total_bytes=16 * GIB)
    other = replace(gpu(1), model="NVIDIA A10")
    place = replace(machine(), gpus=(small, other))

    assert usable_gpus(NEED, with_healthy_gpus(place, NEED)) == ()


async def test_missing_prerequisite_is_checked_again(tmp_path: Path) -> None:
    """A job that was refused because its folder is missing is admitted once the folder exists."""
    data = tmp_path / "data"
    job = Job(id=JOB, epoch=1, phase=Phase.QUEUED, spec=SPEC, owner=Owner(uid=0, gid=0))
    work = encode_job(job, NOW, (str(data),))
    workloads: Any = SimpleNamespace(error="", snapshot=object(), job_table=JobTable())
    local_scheduler: Any = SimpleNamespace(node=NodeName)
    admission = JobAdmission(
        work=workloads,
        scheduler=local_scheduler,
        account=LocalAccounts(own_uid=0, name_of=lambda uid: "root"),
        takes=TAKES_ALL,
        unix_clock=lambda: NOW,
        why_closed=lambda: "",
        check_room=lambda size_bytes: None,
    )

    await admission.check_files(work)
    assert "does not exist" in admission.why_never(SOURCE, work)
    data.mkdir()
    await admission.check_files(work)

    assert admission.why_never(SOURCE, work) == ""


def test_unprivileged_destination_names_the_remedy() -> None:
    admission = JobAdmission(
        work=None,
        scheduler=None,
        account=LocalAccounts(own_uid=995, name_of=lambda uid: "alice"),
        takes=TAKES_ALL,
        unix_clock=lambda: NOW,
        why_closed=lambda: "",
        check_room=lambda size_bytes: None,
    )

    assert "`service.sh allow-jobs` there" in admission.why_not_as(Owner(uid=1000, gid=1000))


async def test_running_lookup_does_not_hide_the_previous_result() -> None:
    may_answer = threading.Event()
    admission = JobAdmission(
        work=None,
        scheduler=None,
        account=LocalAccounts(own_uid=0, name_of=lambda uid: may_answer.wait(30) and "root"),
        takes=TAKES_ALL,
        unix_clock=lambda: NOW,
        why_closed=lambda: "",
        check_room=lambda size_bytes: None,
    )
    may_answer.set()
    await admission.resolve_user(0)
    may_answer.clear()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(admission.resolve_user, 0)
        await trio.testing.wait_all_tasks_blocked()
        refusal = admission.why_not_as(Owner(uid=0, gid=0))
        may_answer.set()

    assert refusal == ""


async def test_user_without_an_account_is_reported_until_it_exists_or_an_hour_passes() -> None:
    accounts, now = {}, [NOW]
    admission = JobAdmission(
        work=None,
        scheduler=None,
        account=LocalAccounts(own_uid=0, name_of=accounts.get),
        takes=TAKES_ALL,
        unix_clock=lambda: now[0],
        why_closed=lambda: "",
        check_room=lambda size_bytes: None,
    )

    async def offer_job(uid: int) -> None:
        await admission.resolve_user(uid)
        admission.why_not_as(Owner(uid=uid, gid=uid, user=f"user{uid}"))

    await offer_job(1)
    await offer_job(2)
    assert admission.unknown_users() == ["user1", "user2"]
    accounts[1] = "user1"
    await offer_job(1)
    assert admission.unknown_users() == ["user2"]
    now[0] += 3601
    assert admission.unknown_users() == []
