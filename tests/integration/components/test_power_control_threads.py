"""Power control does not depend on trio's default thread pool."""

import trio

from cluster.power.ledger.commands import BudgetSet, ChangePrepared, Slot
from tests.support.harness.cluster.hosts import until
from tests.support.harness.power.component_racks import FLOOR_WATTS, RACK, Rack


async def test_caps_and_ledger_are_written_with_the_default_pool_exhausted(tmp_path):
    rack = Rack(tmp_path)
    async with rack.first.running() as node:
        pool = trio.to_thread.current_default_thread_limiter()
        borrowers = [object() for _ in range(pool.total_tokens)]
        for borrower in borrowers:
            await pool.acquire_on_behalf_of(borrower)
        try:
            rack.sign(rack.genesis(400, node))
            await until(lambda: node.state == "enforcing")
            rack.sign(BudgetSet(domain_id=RACK, budget_watts=FLOOR_WATTS + 200))
            pump = Slot(name="pump", floor_watts=100, is_static=True)
            rack.sign(ChangePrepared(domain_id=RACK, slots=(pump,)))

            # An acknowledgement needs the cap, the ledger and the operator log to be written.
            await until(lambda: node.controller.governor.power.acknowledged)
            assert node.device.requested_watts <= 300
        finally:
            for borrower in borrowers:
                pool.release_on_behalf_of(borrower)
