"""A node forwards a user's request about a job to the node that runs the job.

That node must check who may make the request, and execute a repeated request only once.
"""

import contextlib
import random
from types import SimpleNamespace

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import PeerFault
from cluster.identity.enrolment import add_operator
from esnode.jobs.cluster.queries.forwarding import FORWARD, ForwardedRequests, forward
from esnode.jobs.cluster.queries.forwarding_wire import (
    JobRequest,
    Reply,
    seal,
    unseal,
    verify_operator,
)
from esnode.jobs.migration.admission import JobAdmission, LocalAccounts
from esnode.jobs.model.state import JobTable
from tests.support.builders.identities import Lab
from tests.support.builders.job_records import JOB, OTHER, submitted

LAB = Lab()
PEER, OWNER = (LAB.join(LAB.invite(), name).identity for name in ("n1", "n2"))
OPERATOR, REVOKED, FOREIGN = (
    add_operator(lab.keys, "ops", now_unix_seconds=lab.now, random_bytes=lab.random_bytes)
    for lab in (LAB, LAB, Lab(seed=2))
)
STOP = JobRequest(
    via=PEER.node_id.hex(),
    to=OWNER.node_id.hex(),
    path=f"/v1/jobs/{JOB}/stop",
    body="{}",
    at_unix_seconds=LAB.now,
    nonce="1",
)


def verify(envelope, request):
    return verify_operator(
        envelope, request, LAB.keys.authority, {REVOKED.operator.serial}, LAB.now
    )


def as_user(uid, user, request=STOP):
    return replace(seal(request, None), uid=uid, user=user)


async def send(*envelopes, trust="users", seconds=0):
    """Return the status of the last reply, and the callers for whom a request was executed."""
    callers, begun = [], trio.Event()
    begun.set()

    async def execute(request, caller):
        callers.append(caller)
        await trio.sleep(seconds)
        return Reply(status=200, body=b"x" * 200_000)

    async def ask(node, kind, data):
        with trio.fail_after(10):
            return b"".join(await FORWARD.answer(server.answer, PEER, data))

    work = SimpleNamespace(job_table=JobTable([submitted(user="alice")]), started=begun)
    peers = SimpleNamespace(own=lambda: OWNER, ask=ask)
    account = LocalAccounts(own_uid=0, name_of={1000: "alice"}.get)
    unused = dict.fromkeys(("scheduler", "unix_clock", "why_closed", "check_room"))
    admission = JobAdmission(work=work, account=account, takes=trust, **unused)
    server = ForwardedRequests(
        work=work, peers=peers, admission=admission, verify_operator=verify, execute=execute
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.run)
        await trio.testing.wait_all_tasks_blocked()
        try:
            status = [await forward(peers, OWNER.node_id, one) for one in envelopes][-1].status
        except PeerFault:
            status = "refused"
        nursery.cancel_scope.cancel()
    return status, callers


async def test_the_jobs_user_is_allowed_only_where_peers_are_trusted():
    assert await send(as_user(1000, "alice")) == (200, ["alice via n1"])
    assert await send(as_user(1000, "alice"), trust="none") == (403, [])


@pytest.mark.parametrize(
    "envelope",
    [
        as_user(0, "root"),
        as_user(1000, "bob"),
        as_user(1001, "alice"),
        as_user(1000, "alice", replace(STOP, path=f"/v1/jobs/{JOB}/../{OTHER}/stop")),
        seal(STOP, REVOKED),
        seal(STOP, FOREIGN),
        seal(replace(STOP, at_unix_seconds=LAB.now - 600), OPERATOR),
        replace(seal(replace(STOP, body=None), OPERATOR), request=seal(STOP, None).request),
        seal(replace(STOP, path="/v1/jobs"), OPERATOR),
        seal(replace(STOP, path="/v1/control/cluster/leave"), OPERATOR),
    ],
)
async def test_other_callers_and_routes_are_denied(envelope):
    assert await send(envelope, trust="all") == (403, [])


@pytest.mark.parametrize("field", ["via", "to"])
async def test_a_signature_is_valid_between_two_nodes_only(field):
    assert await send(seal(replace(STOP, **{field: "ab" * 16}), OPERATOR)) == ("refused", [])


async def test_a_slow_or_replayed_request_runs_once(autojump_clock):
    envelope = seal(STOP, OPERATOR)
    assert await send(envelope, envelope, seconds=30) == (200, ["operator 'ops' via n1"])


def test_a_damaged_envelope_never_authorizes_another_request():
    rng = random.Random(1)
    for _ in range(500):
        data = bytearray(msgspec.json.encode(seal(STOP, OPERATOR)))
        data[rng.randrange(len(data))] = rng.randrange(256)
        with contextlib.suppress(PeerFault):
            envelope = FORWARD.request.decode(bytes(data))
            request = unseal(envelope)
            assert (verify(envelope, request), request) == ("ops", STOP)
