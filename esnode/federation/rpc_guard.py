"""Prevent unexpected errors in peer RPC handlers from stopping the stream server."""

from collections.abc import Iterable

import structlog

from cluster.base.errors import Malformed, PeerFault
from cluster.identity.chains import NodeIdentity
from cluster.node.host import MemberRpcHandler
from cluster.rack.migration.messages import printable

log = structlog.get_logger("esnode.cluster")


def guarded(answer: MemberRpcHandler) -> MemberRpcHandler:
    """Wrap an RPC handler so that any error reaches the caller as a one-line `PeerFault`."""

    async def answer_safely(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        try:
            return await answer(asker, body)
        except (PeerFault, Malformed) as fault:
            raise PeerFault(printable(str(fault))) from None
        except Exception as error:
            log.exception("question_not_answered", asker=asker.name)
            raise PeerFault(f"internal error: {type(error).__name__}") from None

    return answer_safely
