"""Selects the agent from options, environment variables and settings."""

import os
import shlex
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import cache
from pathlib import Path

from cluster.base.structs import replace
from esnode.base.inputs.errors import BadValue
from esnode.client import AgentEndpoint, socket_endpoint, url_endpoint
from esnode.config.load import (
    ConfigError,
    LoadedConfig,
    agent_folder,
    current_directory,
    find_file,
    load,
    selected_socket,
    state_directory,
    system_agent_hint,
)
from esnode.config.sockets import check_socket_url, is_remote_socket
from esnode.connection.errors import AgentNotFound, InvalidTarget
from esnode.connection.policy import ConnectPolicy


@contextmanager
def open_endpoint(
    socket: str | os.PathLike[str] | None = None,
    *,
    agent_url: str | None = None,
    state_dir: str | os.PathLike[str] | None = None,
    config_file: str | os.PathLike[str] | None = None,
    environment: Mapping[str, str] | None = None,
    read_only: bool = False,
    reconnect: bool = False,
) -> Iterator[AgentEndpoint]:
    """Find the agent as the `esnode` command does, and keep one connection to it.

    Without arguments, `ESNODE_*` variables and `esnode.toml` select the agent. The endpoint may be
    shared between threads.

    Args:
        socket: as `--socket`: a path, `ssh://[USER@]HOST[:PORT][/SOCKET]` or
            `kubernetes://NAMESPACE[/NODE]`. An empty string ignores the setting.
        agent_url: as `--agent`. Needs `read_only`.
        state_dir: as `--state-dir`.
        config_file: as `--config`.
        environment: the variables to read settings from; default: `os.environ`.
        read_only: use the agent's HTTP port, which needs no permission, unless a socket is set.
        reconnect: after a lost connection, let the next request connect again, without prompts.

    Raises:
        InvalidTarget: an argument or a setting is invalid.
        AgentForbids: the SSH login was refused.
        AgentUnreachable: no agent was found (`AgentNotFound`), or `ssh` or `kubectl` failed
            (`ConnectionFailed`).
    """
    variables = os.environ if environment is None else environment

    @cache
    def load_config() -> LoadedConfig:
        flags = {} if state_dir is None else {"state_dir": os.fspath(state_dir)}
        try:
            named = None if config_file is None else os.fspath(config_file)
            file = find_file(named, variables, current_directory())
            return load(flags=flags, environment=variables, file=file)
        except ConfigError as error:
            if error.rest is None:
                raise InvalidTarget(str(error)) from None
            return error.rest  # a running agent rejects the file on reload, and stays reachable

    locator = AgentLocator(
        load_config, variables, ConnectPolicy(reconnects=reconnect), agent_url=agent_url
    )
    target = None if socket is None else os.fspath(socket)
    with closing(locator):
        yield locator.query(target) if read_only else locator.control(target)


class AgentLocator:
    """Returns endpoints of the selected agent. They share one `ssh` or `kubectl` process.

    The `socket` argument of each method is the value of `--socket`, which overrides the setting.
    """

    def __init__(
        self,
        load_config: Callable[[], LoadedConfig],
        environment: Mapping[str, str],
        policy: ConnectPolicy,
        *,
        agent_url: str | None = None,
    ) -> None:
        self._load_config = load_config
        self._environment = environment
        self._agent_url = agent_url
        self._policy = policy
        self._remote: dict[str, AgentEndpoint] = {}
        self._closers: list[Callable[[], None]] = []

    def close(self) -> None:
        """End the connections."""
        self._remote.clear()
        while self._closers:
            close = self._closers.pop()
            close()

    def control_socket(self, socket: str | None = None) -> str | None:
        """Return the socket that the option or the setting names for control requests."""
        if self._agent_url:
            return None
        if socket is not None:
            return socket or None
        loaded = self._load_config()
        setting = selected_socket(loaded)
        # Usually a demo's directory beside a production cluster's URL: do not guess.
        if is_remote_socket(setting) and loaded.origins["state_dir"].source == "environment":
            raise InvalidTarget(
                "ESNODE_SOCKET and ESNODE_STATE_DIR select different agents; unset one of them"
            )
        return setting

    def query_socket(self, socket: str | None = None) -> str | None:
        """Return the socket for reads. `ESNODE_AGENT` overrides the setting, but not the option."""
        if socket is None and self._environment.get("ESNODE_AGENT"):
            return None
        return self.control_socket(socket)

    def control(self, socket: str | None = None) -> AgentEndpoint:
        """Return the endpoint for control requests."""
        if self._agent_url:
            raise InvalidTarget(
                "--agent is for read-only HTTP queries; this command needs the control socket: "
                "select it with --state-dir or --socket, e.g. --socket ssh://HOST"
            )
        target = self.control_socket(socket)
        return self.local_control() if target is None else self._connect(target)

    def local_control(self, path: str | None = None) -> AgentEndpoint:
        """Return a control socket on this machine, whatever the `socket` setting says."""
        if path is not None:
            return socket_endpoint(Path(path))
        loaded = self._load_config()
        is_flag = loaded.origins["state_dir"].source == "flag"
        options = f" --state-dir {shlex.quote(str(loaded.config.state_dir))}" if is_flag else ""
        folder = self._folder(loaded)
        endpoint = socket_endpoint(folder / "agent.sock", options=options)
        if hint := system_agent_hint(loaded, folder):
            return replace(endpoint, selector=f"{endpoint.selector}. {hint}")
        return endpoint

    def query(self, socket: str | None = None, *, known: str | None = None) -> AgentEndpoint:
        """Return the endpoint for reads: the selected socket, else the address from `url`."""
        if (target := self.query_socket(socket)) is not None:
            return self._connect(target)
        url = self.url(known=known)
        if self._agent_url or self._environment.get("ESNODE_AGENT"):
            return url_endpoint(url)
        return self.local_control() if self._prefers_socket(url) else url_endpoint(url)

    def _prefers_socket(self, url: str) -> bool:
        """Whether to read the local agent that listens at `url` through its control socket.

        The socket identifies the caller, who then gets the names that the port may hide. A
        certificate also rarely names the loopback address.
        """
        from esnode.base.socket_access import admits_this_user
        from esnode.base.state_dir import announced_address

        try:
            folder = self._folder(self._load_config())
        except InvalidTarget:
            return False
        is_same_agent = url.startswith("https:") or announced_address(folder) == url
        return is_same_agent and admits_this_user(folder / "agent.sock")

    def url(self, *, known: str | None = None) -> str:
        """Return `--agent`, `ESNODE_AGENT`, or the local agent's announced or configured address.

        `known` is the previous URL, used while an agent with a dynamic port restarts.
        """
        from esnode.base.state_dir import announced_address

        if named := self._agent_url or self._environment.get("ESNODE_AGENT"):
            return (named if "://" in named else f"http://{named}").rstrip("/")
        loaded = self._load_config()
        config = loaded.config
        # With a custom state directory or a dynamic port, prefer the agent's announced address.
        if loaded.origins["state_dir"].source != "default" or config.listen_address.port == 0:
            url = announced_address(self._folder(loaded)) or known
            if url:
                return url
            if _may_be_another_agent(loaded):
                raise _not_announced(state_directory(config, self._environment))
        elif loaded.origins["listen_address"].source == "default":
            # The agent may have got another address as a flag.
            with suppress(InvalidTarget):
                if url := announced_address(self._folder(loaded)):
                    return url
        host, port = config.listen_address
        # An agent that listens on all interfaces is reached through loopback.
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
        scheme = "https" if config.tls_certificate_path else "http"
        return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"

    def _folder(self, loaded: LoadedConfig) -> Path:
        try:
            return agent_folder(loaded, self._environment)
        except RuntimeError:
            raise InvalidTarget("this user has no home directory; pass --state-dir") from None

    def _origin(self, target: str) -> str:
        loaded = self._load_config()
        origin = loaded.origins["socket"]
        if loaded.config.socket != target:
            return "--socket"
        return f"{origin.where}: socket" if origin.source == "file" else origin.where

    def _connect(self, target: str) -> AgentEndpoint:
        from esnode.connection.remote import connect

        if not is_remote_socket(target):
            return socket_endpoint(Path(target))
        if target not in self._remote:
            try:
                check_socket_url(target)
            except BadValue as error:
                raise InvalidTarget(f"{self._origin(target)} {error}") from None
            relay = connect(target, self._policy)
            self._closers.append(relay.close)
            self._remote[target] = relay.endpoint(target)
        return self._remote[target]


def _may_be_another_agent(loaded: LoadedConfig) -> bool:
    """Whether the caller chose a state directory, and the configured port does not go with it."""
    state_source = loaded.origins["state_dir"].source
    address_source = loaded.origins["listen_address"].source
    return state_source == "flag" or (
        state_source == "environment" and address_source != "environment"
    )


def _not_announced(folder: Path) -> AgentNotFound:
    from esnode.base.gate_socket import read_gate_reason
    from esnode.base.state_dir import has_agent

    if has_agent(folder):
        if reason := read_gate_reason(folder):
            return AgentNotFound(f"the agent in {folder} has no address: {reason}")
        return AgentNotFound(
            f"the agent in {folder} has not written its address: it is still starting, or "
            "the disk is full; pass --agent URL"
        )
    return AgentNotFound(
        f"no agent runs in {folder}; start one with `esnode agent --state-dir {folder}`, "
        "or name another with --agent URL"
    )
