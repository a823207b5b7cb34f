"""When a job cannot run, every number and cause in the error message is true.

The tests generate clusters with mixed GPU models.
"""

import random
import re
from collections import Counter

import pytest

from cluster.base.structs import replace
from esnode.jobs.cluster.queue.feasibility import Feasibility
from esnode.jobs.placement.requirements import missing_hardware
from esnode.jobs.placement.rules.filters import fit
from tests.support.builders.job_records import SPEC
from tests.support.builders.placing_places import GIB, gpu, machine, need
from tests.support.harness.slow_cases import seeds

MIB = 2**20
A4000 = ("NVIDIA RTX A4000", 16376, 140.0)
H100 = ("NVIDIA H100 80GB HBM3", 81559, 700.0)
CARDS = [
    A4000,
    H100,
    ("NVIDIA H100 NVL", 95830, 400.0),
    ("NVIDIA A100-SXM4-40GB", 40960, 400.0),
    ("NVIDIA A100 80GB PCIe", 81920, 299.6),
    ("NVIDIA GeForce RTX 5090", 32607, 600.0),
]
"""GPU models, as (name, memory in MiB, highest power limit)."""
_NEEDS = re.compile(
    r"needs (?P<count>\d+) GPUs?(?: of model (?P<models>\w+(?: or \w+)*))?"
    r"(?: with (?P<gib>[\d.]+) GiB)?(?: (?:with|and) (?P<watts>\d+) W)?, but (?P<found>.*)"
)


def node_with(cards, **values):
    places = [
        gpu(index, model=model, memory_total_bytes=mib * MIB, highest_watts=watts, lowest_watts=50)
        for index, (model, mib, watts) in enumerate(cards)
    ]
    return machine(places=places, **values)


@pytest.mark.parametrize(
    ("models", "reason"),
    [
        ((), "with 90 GiB, but the node's largest has"),
        (("h100",), "of model h100 with 90 GiB, but the node's largest of that model has"),
    ],
)
def test_refusal_names_the_largest_suitable_card(models, reason):
    spec = replace(SPEC, gpu_count=1, gpu_memory_bytes=90 * GIB, gpu_models=models)

    found = missing_hardware(spec, node_with([A4000, A4000, H100]))

    assert found == f"needs 1 GPU {reason} 79.6 GiB (NVIDIA H100 80GB HBM3)"


def random_node(rng):
    kinds = rng.sample(CARDS, rng.randint(1, 3))
    memory_bytes = rng.choice([64 * GIB - MIB, 512 * GIB])
    return node_with(
        rng.choices(kinds, k=rng.choice([0, 1, 2, 3, 4, 8])),
        cpu_count=rng.choice([8, 64]),
        memory_total_bytes=memory_bytes,
        memory_available_bytes=memory_bytes,
    )


def random_spec(rng):
    just_too_much = rng.choice(CARDS)[1] * MIB + rng.choice([1, MIB])
    return replace(
        SPEC,
        gpu_count=rng.choice([1, 1, 2, 3, 4]),
        gpu_models=tuple(rng.sample(["h100", "a100", "5090", "b200"], rng.choice([0, 0, 1, 2]))),
        gpu_memory_bytes=rng.choice([0, 0, 40 * GIB, 80 * 10**9, 90 * GIB, just_too_much]),
        minimum_watts=rng.choice([None, None, 300, 500]),
        memory_bytes=rng.choice([0, 0, 64 * GIB]),
        cpu_count=rng.choice([0, 0, 16]),
    )


def is_rounded(text, size_bytes):
    decimals = max(1, len(text.partition(".")[2]))
    return abs(float(text) - size_bytes / GIB) <= 0.51 * 10**-decimals


def check_reason(reason, spec, node):
    """Parse the message that says why a job cannot run, and check each claim against the job and
    the node.
    """
    if match := re.fullmatch(r"needs (\d+) GPUs? on one node, but the node has (\d+)", reason):
        assert spec.gpu_count == int(match[1]) > int(match[2]) == len(node.gpus)
    elif match := re.fullmatch(r"needs (\d+) CPUs, but the node has (\d+)", reason):
        assert spec.cpu_count == int(match[1]) > int(match[2]) == node.cpu_count
    elif match := re.fullmatch(r"needs (\S+) GiB of memory, but the node has (\S+) GiB", reason):
        assert is_rounded(match[1], spec.memory_bytes)
        assert is_rounded(match[2], node.memory_total_bytes)
        assert float(match[1]) > float(match[2])
    else:
        check_gpu_reason(_NEEDS.fullmatch(reason), spec, node)


def check_gpu_reason(stated, spec, node):
    models = tuple(stated["models"].split(" or ")) if stated["models"] else ()
    assert (int(stated["count"]), models) == (spec.gpu_count, spec.gpu_models)
    assert not stated["gib"] or is_rounded(stated["gib"], spec.gpu_memory_bytes)
    assert not stated["watts"] or int(stated["watts"]) == spec.minimum_watts
    of_model = [
        one for one in node.gpus if any(name in one.model.lower() for name in models or [""])
    ]
    needed_bytes = spec.gpu_memory_bytes if stated["gib"] else 0
    large = [one for one in of_model if one.memory_total_bytes >= needed_bytes]
    suitable = [one for one in large if one.highest_watts >= int(stated["watts"] or 0)]
    assert len(suitable) < spec.gpu_count, "the stated needs alone must rule the node out"

    found = stated["found"]
    if match := re.fullmatch(r"the node has only (\d+) of them", found):
        assert int(match[1]) == len(suitable)
    elif match := re.fullmatch(r"the node's have (\S+)", found):
        assert all(is_rounded(match[1], one.memory_total_bytes) for one in node.gpus)
        assert float(match[1]) < float(stated["gib"])
    elif match := re.fullmatch(
        r"the node's largest( of that model)? has (\S+) GiB \((.*)\)", found
    ):
        largest = max(of_model if match[1] else node.gpus, key=lambda one: one.memory_total_bytes)
        assert is_rounded(match[2], largest.memory_total_bytes)
        assert match[3] == largest.model
        assert float(match[2]) < float(stated["gib"])
    elif match := re.fullmatch(r"the node's (allow|suitable GPUs allow at most) (\d+) W", found):
        limits = {int(one.highest_watts) for one in (node.gpus if match[1] == "allow" else large)}
        assert match[1] != "allow" or len(limits) == 1
        assert max(limits) == int(match[2]) < spec.minimum_watts
    else:
        counts = Counter(one.model for one in node.gpus)
        listed = {f"{count} x {model}" for model, count in counts.items()}
        assert set(found.removeprefix("the node has ").split(" and ")) == (
            listed if len(counts) > 1 else set(counts)
        )
        assert len(of_model) < spec.gpu_count


def fits_when_idle(spec, node):
    request = need(
        gpu_count=spec.gpu_count,
        gpu_models=spec.gpu_models,
        gpu_memory_bytes=spec.gpu_memory_bytes,
        minimum_watts=spec.minimum_watts,
        memory_bytes=spec.memory_bytes,
        cpu_count=spec.cpu_count,
    )
    return fit(request, node).packing is not None


@pytest.mark.parametrize("seed", seeds(3))
def test_refusals_agree_with_the_nodes(seed):
    rng = random.Random(seed)
    for _ in range(300):
        nodes = {f"n{number}": random_node(rng) for number in range(rng.randint(1, 4))}
        spec = random_spec(rng)
        reasons = {name: missing_hardware(spec, node) for name, node in nodes.items()}
        for name, reason in reasons.items():
            assert fits_when_idle(spec, nodes[name]) == (not reason), reason

        unable = {name: reason for name, reason in reasons.items() if reason}
        refusal = Feasibility(unable=unable).reason.removeprefix("no node can run the job: ")
        named = []
        for part in refusal.split("; ") if unable else ():
            names, reason, source = re.fullmatch(
                r"(.*?): (.*?)(?: \(figures of (\w+)\))?", part
            ).groups()
            named += re.findall(r"n\d", names)
            for name in [source] if source else re.findall(r"n\d", names):
                check_reason(reason, spec, nodes[name])
        assert sorted(named) == sorted(unable)
