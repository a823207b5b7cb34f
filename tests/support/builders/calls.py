"""Passes messages through the codecs of peer RPCs, as if they had crossed the network."""

from types import SimpleNamespace

from cluster.base.ids import WORK
from esnode.jobs.cluster.queries.listing_wire import LISTING, JobList


async def answered(call, handler, body, node_id=None):
    """Return the bytes with which a handler answers a member that may run jobs."""
    peer = SimpleNamespace(node_id=node_id, name="peer", roles=(WORK,))
    return b"".join(await call.answer(handler, peer, body))


def encode_job_list(jobs, more_count):
    return LISTING.reply.encode(JobList.of(jobs, more_count))


def decode_job_list(data):
    reply = LISTING.reply.decode(data)
    return list(reply.jobs), reply.more_count
