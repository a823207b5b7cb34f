"""Tests the wording of some power and job commands.

Their JSON output must keep its old keys beside the newer, clearer ones.
"""

from types import SimpleNamespace

from esnode.cli.power.json_names import with_plainer_names
from esnode.cli.power.recover_node import recovery_outcome, recovery_preview
from esnode.sdk.cluster.recovery import KnownNode
from esnode.sdk.jobs.job_search import lost_nodes


def test_only_the_preview_of_a_replacement_announces_a_gap_in_enforcement():
    dead = KnownNode(id="ab" * 16, name="n4")

    def preview(replacement):
        step = SimpleNamespace(line="retire from rack:r01", replacement=replacement)
        return recovery_preview([dead], {dead: [step]}, [], {})

    assert "shows as not enforced" in preview("n5")
    assert "shows as not enforced" not in preview(None)


def test_power_json_keeps_old_keys_beside_plainer_ones():
    slots = [{"share_watts": 2202, "floor_watts": 1310}, {"share_watts": None, "floor_watts": 9}]
    document = with_plainer_names({"currencies": [{"currency": "rack:r01", "slots": slots}]})

    (domain,) = document["domains"]
    assert document["currencies"] == [domain]
    assert domain["domain"] == domain["currency"] == "rack:r01"
    assert [slot["above_floor_watts"] for slot in domain["slots"]] == [892, None]


def test_recover_says_when_a_job_is_only_queued():
    job = {"id": "0" * 26, "name": "a", "user": "ada", "to_name": "n2", "resumes_from": "start"}
    job |= {"is_recovered": True, "is_queued": True, "wait_reason": "needs 2 GPUs"}

    outcome = recovery_outcome([], [job], [], {})

    assert outcome.endswith("on n2 and is queued, not running yet: needs 2 GPUs")


def test_logs_name_the_nodes_whose_output_is_missing():
    def record(node, **more):
        return {"node": node, "to_node": None, "from_node": None, "earlier_attempts": 0, **more}

    first = record("a", to_node_id="b", to_node="n2")
    assert lost_nodes([first, record("b", from_node="a", earlier_attempts=1)], {}) == ()
    assert lost_nodes([first, record("c", is_recovered=True)], {}) == ("n2",)
    assert lost_nodes([record("c", from_node="b", earlier_attempts=1)], {"b": "n2"}) == ("n2",)
    assert lost_nodes([record("c", from_node="b")], {"b": "n2"}) == ()  # it never ran there
    assert "recovered" in lost_nodes([record("c", is_recovered=True)], {})[0]
