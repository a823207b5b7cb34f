"""Questions of members, answered so that none of them can end this agent.

Its own file because everything that members may ask goes through it: an error that nobody foresaw
would else end the server of streams, and with it this node's part in its cluster.
"""

from collections.abc import Iterable

import structlog

from cluster.base.errors import Malformed, PeerFault
from cluster.identity.chains import NodeIdentity
from cluster.node.host import Answer
from cluster.rack.migration.messages import printable

log = structlog.get_logger("esnode.cluster")


def guarded(answer: Answer) -> Answer:
    """The same answer; whatever goes wrong is one line for whoever asks."""

    async def answer_safely(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        try:
            return await answer(asker, body)
        except (PeerFault, Malformed) as fault:
            raise PeerFault(printable(str(fault))) from None
        except Exception as error:
            log.exception("question_not_answered", asker=asker.name)
            raise PeerFault(f"a fault of this node: {type(error).__name__}") from None

    return answer_safely
