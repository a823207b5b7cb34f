"""An inference service may consist of a front end and several workers, which all report metrics.

Each generated token must still be counted only once.
"""

import pytest

from esnode.model.readings.sample import Reading
from esnode.telemetry.collectors.app import parse_exposition
from esnode.telemetry.collectors.app_dialects import read_samples
from esnode.telemetry.derive.app import AppDeriver
from esnode.telemetry.derive.power import EnergyPrice
from tests.support.builders.samples import sample

DYNAMO = """
dynamo_frontend_inflight_requests{model="m"} 9
dynamo_frontend_queued_requests{model="m"} 2
dynamo_frontend_input_sequence_tokens_sum{model="m"} 900
dynamo_frontend_output_sequence_tokens_sum{model="m"} 68
"""
GATEWAY = """
smg_router_tokens_total{model="m",token_type="input"} 900
smg_router_tokens_total{model="m",token_type="output"} 70
"""
PICKER = """
inference_objective_input_tokens_sum{model_name="m"} 900
inference_objective_output_tokens_sum{model_name="m"} 70
"""
LLM_D = """
llm_d_epp_request_input_tokens_sum{model_name="m",priority="0"} 900
llm_d_epp_request_output_tokens_sum{model_name="m",priority="0"} 70
"""
VLLM_DECODE = """
vllm:prompt_tokens_total{model_name="m",engine="0"} 900
vllm:prompt_tokens_by_source_total{model_name="m",engine="0",source="local_compute"} 10
vllm:prompt_tokens_by_source_total{model_name="m",engine="0",source="external_kv_transfer"} 890
vllm:generation_tokens_total{model_name="m",engine="0"} 70
"""


def sglang(role, gauge_role=None, generated=70):
    return f"""
sglang:prompt_tokens_total{{model_name="m",engine_type="{role}"}} 900
sglang:generation_tokens_total{{model_name="m",engine_type="{role}"}} {generated}
sglang:num_running_reqs{{model_name="m",engine_type="{gauge_role or role}"}} 1
"""


def read(text):
    return read_samples("url", parse_exposition("url", text.encode()))


@pytest.mark.parametrize(
    ("text", "prompt", "generated"),
    [
        (DYNAMO, 900, 68),
        (DYNAMO + 'dynamo_frontend_output_tokens_total{model="m"} 70', 900, 70),
        (GATEWAY, 900, 70),
        (PICKER, 900, 70),
        (LLM_D, 900, 70),
        (PICKER + LLM_D, 900, 70),
        (VLLM_DECODE, 10, 70),
        (sglang("unified"), 900, 70),
        (sglang("prefill"), 900, 0),
        (sglang("unified", gauge_role="decode"), 0, 70),
        (sglang("prefill", generated=3) + sglang("decode"), 900, 70),
        (sglang("unified") + sglang("decode"), 900, 140),
        (GATEWAY + sglang("unified"), 900, 70),
    ],
)
def test_endpoint_counts_each_token_once(text, prompt, generated):
    totals = {count.kind: count.tokens_total for count in read(text).tokens}
    assert totals == {"prompt": prompt, "generation": generated}


def test_frontend_requests_are_either_running_or_waiting():
    reading = read(DYNAMO)
    assert (reading.requests_running, reading.requests_waiting) == (7, 2)


@pytest.mark.parametrize("texts", [[GATEWAY], [GATEWAY, sglang("unified")]])
def test_node_counts_a_frontend_only_without_engines(texts):
    deriver = AppDeriver()
    for now, generated in ((0, "70"), (2, "170")):
        apps = {text: sample(read(text.replace("70", generated)), now) for text in texts}
        state = deriver.derive(
            Reading(apps=apps), node_energy_joules_total=None, price=EnergyPrice(), now=now
        )
    counts = [count for app in state.endpoints for count in app.tokens if not count.is_duplicate]
    assert (state.tokens_per_second, sum(count.tokens_total for count in counts)) == (50, 1070)
