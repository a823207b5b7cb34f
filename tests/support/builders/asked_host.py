"""A fake of a node's connection to its cluster, for tests of the cluster status."""

from dataclasses import replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import trio
import trio.testing

from cluster.gossip.messages import Address
from cluster.gossip.view import LocalGossipStatus, MemberView
from cluster.identity.limit_log import LimitLog
from cluster.identity.operator_log import OperatorLog
from cluster.membership.peer import PeerView
from cluster.status.model import RackBudgetSummary
from cluster.status.report import NodeReport, encode_report
from cluster.status.wire import encode_node_state
from cluster.transport.connection import StreamFailed
from esnode.federation.service import ClusterService
from tests.support.builders.cluster_known import OWN, STATE, known, node_id

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost


class AskedHost:
    """A fake of a node's connection to its cluster.

    The peers give scripted answers to its requests.
    """

    def __init__(self, *members: MemberView, answers: dict[str, list[bytes] | None]) -> None:
        self.seen = known(*members)
        self.answers = answers
        self.asked: list[str] = []
        self.answer_seconds = 0.0
        self.bind_host = "0.0.0.0"
        self.keys = SimpleNamespace(identity=OWN, authority=SimpleNamespace(name="lab"))
        self.address, self.disk_error, self.last_failure = "10.0.0.1:7947", None, None
        self.losses = ()
        self.address_error, self.is_accepted, self.is_own_seed = None, True, False
        self.peer = SimpleNamespace(
            roster=SimpleNamespace(log=OperatorLog(), limit_log=LimitLog()),
            gossip=SimpleNamespace(queries=self),
            sync_timer=SimpleNamespace(has_lost_records=False),
        )

    @property
    def now(self) -> float:
        return trio.current_time()

    def is_discovering(self, now: float) -> bool:
        return False

    def view(self) -> PeerView:
        return self.seen.view

    def members_in(self, racks, now) -> list[MemberView]:
        return [one for one in self.seen.view.gossip.members if one.rack in racks]

    def local_status(self) -> LocalGossipStatus:
        return self.seen.view.gossip

    def observed_elsewhere(self) -> None:
        return None

    async def node_at(self, address: Address) -> None:
        raise StreamFailed("nobody")

    async def ask(self, address: Address, kind: str, body: bytes) -> list[bytes]:
        self.asked.append(address)
        answer = self.answers.get(address)
        await trio.sleep(60.0 if answer is None else self.answer_seconds)
        if answer is None:
            raise StreamFailed("nobody")
        return answer

    @property
    def cluster_service(self) -> ClusterService:
        host = cast("ClusterHost", self)
        return cast(
            "ClusterService",
            SimpleNamespace(
                bind_host=self.bind_host,
                running=lambda: host,
                own_state=STATE,
                renewer=SimpleNamespace(is_expiry_enforced=lambda: False),
                rack_power=RackBudgetSummary(),
            ),
        )


def report(number: int, watts: float) -> bytes:
    state = encode_node_state(replace(STATE, power_draw_watts=watts))
    reported = NodeReport(
        node_id=node_id(number), status="alive", state=state, state_age_seconds=0.5
    )
    return encode_report(reported)


def place(number: int) -> str:
    return f"10.0.0.{number}:7947"
