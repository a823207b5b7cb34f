"""The console's I/O. Methods block, and the application calls them in threads.

Reads use the agent client. Actions and job logs run the `esnode` command, so they have exactly its
permissions, checks and messages.
"""

import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from esnode.base.clock import unix_seconds
from esnode.client import AgentEndpoint, AgentRefused, problems_path, request_document
from esnode.connection.sharing import shared_connection
from esnode.model.documents.overview import NodeOverview
from esnode.views.console.store import CLUSTER, JOB_LOG, MACHINE, STATUS, Document, Query
from esnode.views.overview.deadline import in_thread

STATUS_SECONDS = 3.0
QUERY_SECONDS = 15.0
"""Cluster-wide queries wait for unresponsive nodes."""
LOG_LINES_MAX = 2000
LOG_LINE_CHARACTERS_MAX = 2000


class ActionFailed(Exception):
    """An action was refused or did not complete."""


class _LogFollower:
    """Keeps the latest output lines of a process."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.lines: deque[Document] = deque(maxlen=LOG_LINES_MAX)
        self.finished = in_thread(self._read)

    def _read(self) -> None:
        with self.process:
            assert self.process.stdout is not None
            lines = iter(partial(self.process.stdout.readline, LOG_LINE_CHARACTERS_MAX), "")
            for number, line in enumerate(lines):
                self.lines.append({"id": number, "text": line.rstrip().expandtabs() or " "})


@dataclass(kw_only=True)
class Backend:
    """Access to one agent and to this machine."""

    locate: Callable[[], AgentEndpoint]
    """Finds the agent's listen address, which may change when the agent restarts."""
    control: AgentEndpoint | None
    """The control socket; None if the agent was selected by URL."""
    read_machine: Callable[[], NodeOverview]
    options: Sequence[str] = ()
    """Options that select the same agent and operator key in commands."""
    config_file: Path | None = None
    opened: Sequence[str] | None = field(default=(), init=False)
    """The racks and nodes that the cluster status must list, even if healthy; None for all."""
    _endpoint: AgentEndpoint | None = None
    _logs: dict[str, _LogFollower] = field(default_factory=dict)
    _logs_lock: threading.Lock = field(default_factory=threading.Lock)

    @property
    def is_remote(self) -> bool:
        """Whether the control socket is on another machine."""
        return self.control is not None and self.control.relay is not None

    def fetch(self, query: Query[Any]) -> Document:
        """Return the document of a query, or raise an error with a message for the user."""
        if query == MACHINE:
            return dict(self.read_machine())
        if query.schema == JOB_LOG:
            return self._job_log(query.path)
        try:
            return self._request(query)
        except AgentRefused as error:
            if error.status == 404 and not error.code and query != STATUS:
                raise AgentRefused("This agent is too old to report this; upgrade it.") from None
            raise

    def _request(self, query: Query[Any]) -> Document:
        timeout = STATUS_SECONDS if query == STATUS else QUERY_SECONDS
        request = partial(request_document, schema=query.schema, timeout_seconds=timeout)
        if query == CLUSTER and (opened := self.opened) is not None:
            query = query._replace(path=problems_path(*opened))
        if query.window_seconds:
            start_ms = int(1000 * (unix_seconds() - query.window_seconds))
            query = query._replace(path=f"{query.path}&from={start_ms}")
        if query.node:
            path = f"/v1/control/nodes/{quote(query.node)}?path={quote(query.path)}"
            return request(self.socket("Details of other nodes"), path)
        self._endpoint = self._endpoint or self.locate()
        endpoint = self._endpoint
        try:
            return request(endpoint, query.path)
        except Exception:
            if query == STATUS:
                self._endpoint = None  # the agent may have restarted on another address
            raise

    def socket(self, purpose: str) -> AgentEndpoint:
        """Return the control socket, or raise `ActionFailed`."""
        if self.control is None:
            raise ActionFailed(
                f"{purpose} need the control socket, which is not used if --agent or ESNODE_AGENT "
                "is set. Run the console without either, on the node or with --socket ssh://HOST."
            )
        return self.control

    def run(self, arguments: Sequence[str]) -> str:
        """Run an `esnode` command and return its output, or raise `ActionFailed`."""
        process = self._start(arguments)
        output = process.communicate()[0].strip()
        if process.returncode:
            raise ActionFailed(output or f"The command exited with status {process.returncode}.")
        return output

    def _start(self, arguments: Sequence[str]) -> subprocess.Popen[str]:
        """Start an `esnode` command.

        The last argument is a name that came from another node, so it must not become an option.
        """
        *words, name = arguments
        isolation = "-IB" if sys.flags.isolated else "-P"  # never import from the working directory
        with shared_connection(self.control) as inherited:
            return subprocess.Popen(
                [sys.executable, isolation, "-m", "esnode", *words, *self.options, "--", name],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                errors="replace",
                **inherited,
            )

    def _job_log(self, job: str) -> Document:
        self.socket("Job logs")
        with self._logs_lock:
            if job not in self._logs:
                command = ("job", "logs", "--follow", f"--tail={LOG_LINES_MAX}", job)
                self._logs[job] = _LogFollower(self._start(command))
            follower = self._logs[job]
        return {"is_following": not follower.finished.done(), "lines": list(follower.lines.copy())}

    def release(self, used: set[Query[Any]]) -> None:
        """Stop following the logs that no screen uses."""
        with self._logs_lock:
            for job in self._logs.keys() - {query.path for query in used}:
                with suppress(OSError):
                    self._logs.pop(job).process.terminate()
