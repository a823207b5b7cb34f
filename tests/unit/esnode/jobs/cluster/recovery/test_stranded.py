"""esnode asks all peers for queued jobs that can run only on a dead node.

The result names each peer that did not answer.
"""

import json
from types import SimpleNamespace

import trio

from cluster.base.ids import NodeId
from esnode.federation.fanout import ALL_SECONDS
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.recovery.stranded import stranded_jobs
from esnode.sdk.cluster.recovery import stranded_job_notes

DEAD = NodeId(b"d" * 16)
JOB = {"id": "1", "name": "pinned", "user": "ada", "node_name": "forged", "waits_for": ["dead"]}


async def search(names, answer):
    peers = [
        PeerNode(node_id=NodeId(number.to_bytes(16)), name=name, rack="r1")
        for number, name in enumerate(names, 1)
    ]
    name_of = {peer.node_id: peer.name for peer in peers} | {DEAD: "dead"}
    ownership = SimpleNamespace(
        peers=SimpleNamespace(
            own=lambda: None, name_of=name_of.get, ask=lambda node, *_: answer(name_of[node])
        ),
        work=SimpleNamespace(job_table=SimpleNamespace(held=lambda phase: [])),
    )
    return await stranded_jobs(ownership, [DEAD], peers)


async def test_peers_without_an_answer_are_named(autojump_clock):
    async def answer(name):
        if name == "hangs":
            await trio.sleep_forever()
        if name in ("resets", "runs-no-jobs"):
            raise PeerRequestFailed(name, is_refused=name == "runs-no-jobs")
        return b"[" if name == "garbles" else json.dumps([JOB]).encode()

    found = await search(["answers", "garbles", "hangs", "resets", "runs-no-jobs"], answer)

    job_note, peer_note = stranded_job_notes(
        {"stranded_jobs": found.jobs, "stranded_jobs_unknown_on": found.unchecked_nodes}
    )
    assert "is queued on answers and may run only on dead" in job_note
    assert peer_note.startswith("garbles, hangs, resets did not say")


async def test_every_peer_of_a_large_slow_site_is_checked_or_named(autojump_clock):
    names = [f"gpu{number:04}" for number in range(4000)]

    async def answer(name):
        await trio.sleep(0.7)
        return json.dumps([JOB]).encode()

    found = await search(names, answer)

    assert trio.current_time() <= ALL_SECONDS
    assert sorted([job["node_name"] for job in found.jobs] + found.unchecked_nodes) == names
    (note,) = stranded_job_notes({"stranded_jobs_unknown_on": found.unchecked_nodes})
    assert len(note) < 200
