"""The public routes for temporary power limits.

A temporary limit holds racks below their budgets for a period. The list also shows what weakens a
limit: racks that have no budget to enforce it, and *departures*, which are racks that left a
limited row or feed after the limit was signed.
"""

import re

import msgspec

from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.power.domain_ids import domain_id_of
from cluster.power.ledger.commands import RELEASE_EVIDENCE, RetireCommand, power_command_of
from cluster.power.ledger.domain_config import domain_configs_of
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.base.times import utc_text
from esnode.federation.service import ClusterService
from esnode.model.documents.limits import LimitList
from esnode.model.documents.rack_power import RecordedLimit
from esnode.model.routes.power import LIMIT_RECORD, LIMITS
from esnode.power.curtailment.recorder import LimitRecorder
from esnode.power.report.status_limits import OVER, describe_limits


def add_limit_routes(app: App, cluster: ClusterService, recorder: LimitRecorder) -> None:
    """Add `GET /v1/power/limits` and `GET /v1/power/limits/ID`."""

    @app.serve(LIMITS)
    async def limits(request: Request) -> LimitList:
        roster = cluster.running().peer.roster
        document = describe_limits(roster.limit_log.limits, recorder.unix_seconds())
        budgeted_domains = domain_configs_of(roster.log)
        for limit, signed in zip(document["limits"], roster.limit_log.limits, strict=True):
            limit["departures_unix_seconds"] = {
                domain_id: written
                for written, domain_id in _departures(roster.log)
                if domain_id in limit["rack_watts"] and written > signed.written_unix_seconds
            }
            racks = () if limit["state"] in OVER else limit["rack_watts"]
            limit["unenforced_racks"] = [
                rack for rack in racks if domain_id_of(rack) not in budgeted_domains
            ]
        return document

    @app.serve(LIMIT_RECORD)
    async def limit_record(request: Request) -> RecordedLimit | Response:
        limit_id = request.path_params["limit"]
        day = request.query_params.get("date", "")
        if not re.fullmatch("[0-9a-f]{8}", limit_id):
            return error_response("A limit ID has 8 hexadecimal digits.", 404, "no-limit")
        records = await recorder.occurrences(limit_id)
        matching = [
            record for record in records if utc_text(record.start_unix_seconds).startswith(day)
        ]
        document: RecordedLimit = {
            "schema": LIMIT_RECORD.schema,
            "now_unix_seconds": recorder.unix_seconds(),
            "record": msgspec.to_builtins(matching[-1]) if matching else None,
        }
        return document


@cached_per_log
def _departures(log: OperatorLog) -> list[tuple[int, str]]:
    """Return when racks left which domain, newest first."""
    return [
        (signed.record.written_unix_seconds, command.domain_id)
        for signed in reversed(log.records)
        if isinstance(command := power_command_of(signed), RetireCommand)
        and command.evidence == RELEASE_EVIDENCE
    ]
