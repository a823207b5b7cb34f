"""If several GPU models are free, a job gets the one on which it is expected to use the least
energy.
"""

import pytest

from cluster.base.structs import replace
from esnode.cli.jobs.submit.options import apply_gpu_models
from esnode.jobs.cluster.queue.node_selection import rank
from esnode.jobs.migration.machine_wire import decode_machine, encode_machine
from esnode.jobs.model.job import Owner
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.local_scheduler import LocalScheduler, explain_job
from esnode.jobs.placement.machine import NodeName, PowerHeadroom, machine_of
from esnode.jobs.placement.rules.curves import peak_work
from esnode.jobs.placement.rules.filters import fit
from esnode.jobs.placement.rules.model_choice import matches_model
from esnode.model.job_states import Phase
from esnode.model.readings.snapshot import GpuState, Snapshot
from tests.support.builders.gpu_data_sheets import LISTED, UNLISTED, right_pairs
from tests.support.builders.placing_places import need
from tests.support.harness.training.paced_nodes import JOB, PacedNode

SHEETS = {sheet.name.removeprefix("GeForce RTX "): sheet for sheet in (*LISTED, *UNLISTED)}


def node_with(*models, name="n1"):
    """Return the node's capacity as a peer sees it."""
    gpus = tuple(
        GpuState(uuid=f"g{index}", is_up=True, reading=SHEETS[model].reading())
        for index, model in enumerate(models)
    )
    snapshot = Snapshot(taken_at_seconds=0, sequence=0, gpus=gpus)
    machine = machine_of(snapshot, (), PowerHeadroom(), {}, NodeName(name=name))
    return decode_machine(encode_machine(machine))


def chosen(request, machine):
    return [gpu.model.removeprefix("GeForce RTX ") for gpu in fit(request, machine).packing.gpus]


@pytest.mark.parametrize("models", [("3090", "5090"), ("3060", "4080"), ("3090", "RTX 6000 Ada")])
def test_better_model_wins_on_one_node_and_between_nodes(models):
    nodes = [node_with(model, name=model) for model in models]

    assert chosen(need(), node_with(*models)) == [models[1]]
    assert rank(need(), None, nodes, 0)[0].name == models[1]


def test_equal_gpus_precede_a_mix_with_a_better_model():
    assert chosen(need(gpu_count=2), node_with("5090", "3090", "3090")) == ["3090", "3090"]


@pytest.mark.parametrize("load", ["compute", "mixed", "decode"])
@pytest.mark.parametrize("per_watt", [False, True])
def test_estimate_orders_four_of_five_pairs_of_listed_models(load, per_watt):
    right, count = right_pairs(LISTED, load, per_watt=per_watt)

    assert right >= 0.8 * count


def test_similar_name_gets_no_data_sheet():
    assert peak_work("NVIDIA RTX A1000", "mixed") is None
    assert node_with("H100 PCIe").gpus[0].estimated_peak.work("mixed") < 0.8


def test_measurements_of_peers_precede_the_data_sheet_for_the_same_job():
    curves = LearnedCurves()
    for model, step_seconds in (("3090", 0.4), ("5090", 0.5)):
        peer = PacedNode(step_seconds)
        peer.run(120, model=SHEETS[model].name)
        report = replace(node_with(model), speeds=tuple(peer.curves.runs.speeds()))
        curves.learn_from_peer(decode_machine(encode_machine(report)).speeds)
    job = replace(JOB, phase=Phase.QUEUED, gpus=())
    other_users = replace(job, owner=Owner(uid=7, gid=7))

    explained = explain_job(job, curves.request_of(job), node_with("3090", "4090", "4080"), 0)

    assert chosen(curves.request_of(job), node_with("5090", "3090")) == ["3090"]
    assert chosen(curves.request_of(other_users), node_with("5090", "3090")) == ["5090"]
    assert [row["source"] for row in explained["models"]] == ["measured", "data sheet", "estimated"]


def test_gpu_model_option_takes_lists():
    document = {"devices": {"gpu": 1}}

    apply_gpu_models(document, ["h100, b200", "5090"])

    assert document["devices"]["gpu_model"] == ["h100", "b200", "5090"]


@pytest.mark.parametrize("name", ["rtx4090", "RTX-4090", "rtx_4090", "rtx 4090", "4090"])
def test_model_name_matches_with_any_separator(name):
    assert chosen(need(gpu_models=(name,)), node_with("5090", "4090")) == ["4090"]


@pytest.mark.parametrize(
    ("name", "model"),
    [("a2", "RTX 4000 Ada 20GB"), ("A10 ", "A100"), ("-", "A100"), ("a.", "A100")],
)
def test_model_name_does_not_match_another_model(name, model):
    assert not matches_model([name], model)


@pytest.mark.parametrize("draw_watts", [440, 60])
def test_running_job_is_scored_with_its_own_watts_free(draw_watts):
    reading = replace(
        SHEETS["4090"].reading(),
        power_average_watts=draw_watts,
        power_limit_min_watts=150,
        power_limit_enforced_watts=440,
    )
    gpu = GpuState(uuid=JOB.gpus[0], is_up=True, reading=reading)
    snapshot = Snapshot(taken_at_seconds=0, sequence=0, gpus=(gpu,))
    power = PowerHeadroom(cap_watts=1000, lowest_watts=680, spare_watts=0)
    scheduler = LocalScheduler(node=NodeName, power=lambda: power, boot_id=str)

    table = JobTable()
    table.put(JOB)

    explained = scheduler.explain(JOB, table, snapshot, 0)

    terms = {term["term"]: term["raw"] for term in explained["terms"]}
    assert terms["free watts"] >= 440 - 150
    assert terms["speed"] == pytest.approx(explained["models"][0]["h100_ratio"], rel=0.03)
