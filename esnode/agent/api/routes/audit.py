"""The control-socket route that searches the audit log, for clients on other machines."""

from pathlib import Path
from typing import Annotated

import msgspec
import trio

from esnode.agent.api.query_string import BadQuery, parse_query
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.base.thread_pools import thread_pool
from esnode.control.audit.reader import entries_about
from esnode.model.documents.control import AuditEntryList
from esnode.model.routes.control import AUDIT_ENTRIES

_ENTRIES_MAX = 10_000


class _Query(msgspec.Struct):
    about: str
    """Subjects, separated by commas."""
    count: Annotated[int, msgspec.Meta(ge=1)] = 10


def add_audit_search(app: App, folder: Path) -> None:
    """Add `GET /v1/control/audit`, for the users who may read the log's files."""

    @app.serve(AUDIT_ENTRIES)
    async def search(request: Request) -> AuditEntryList | Response:
        try:
            query = parse_query(request, _Query)
            subjects = query.about.split(",")
            count = min(query.count, _ENTRIES_MAX)
            entries = await trio.to_thread.run_sync(
                entries_about,
                folder,
                subjects,
                count,
                abandon_on_cancel=True,
                limiter=thread_pool(__name__),
            )
        except BadQuery as error:
            return error_response(str(error), 400, "bad-order")
        except OSError as error:
            return error_response(f"Cannot read the audit log: {error.strerror}", 500, "unreadable")
        rows = [dict(entry.fields) for entry in entries]
        return AuditEntryList(schema=AUDIT_ENTRIES.schema, entries=rows)
