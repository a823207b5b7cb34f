"""Tests how the agent connects to its cluster.

The tests cover name resolution, the address that it advertises, joining, the control socket and
events.
"""

import os
import socket
import stat
from collections.abc import Sequence
from pathlib import Path

import pytest
import trio
import trio.testing

from cluster.base.files import CredentialsError
from cluster.base.ids import NodeId, parse_node_name
from cluster.base.members import MemberState
from cluster.gossip.effects import MemberChanged, Paused
from cluster.gossip.messages import Address
from cluster.identity.credentials import load_node
from cluster.membership.peer import Alarm, LocalNodeExcluded
from cluster.node.lifecycle import (
    EnrolmentRefused,
    enrol_node,
    has_left,
    mark_left,
    renew_local_node,
    unmark_left,
)
from cluster.transport import resolver
from cluster.transport.resolver import AdvertisedAddress, look_up, own_address
from esnode.agent.api.control_socket import (
    ControlSocketUnusable,
    close_control_socket,
    is_allowed,
    open_control_socket,
)
from esnode.federation.events import RETAINED_EVENTS, ClusterEvents
from tests.support.builders.identities import DAY, NOW, R02, Lab

N2 = parse_node_name("n2")


async def test_lookup_keeps_addresses_and_skips_unresolved_names() -> None:
    found = await look_up(("10.0.0.1:7947", "[fd00::1]:7947", "no-such-host.invalid:7947", "junk"))

    assert found == ("10.0.0.1:7947", "[fd00::1]:7947")


async def test_hostname_resolves_to_its_addresses() -> None:
    assert "127.0.0.1:7947" in await look_up(("localhost:7947",))


@pytest.mark.parametrize(
    ("bound", "advertised", "seeds", "expected"),
    [
        pytest.param("0.0.0.0:7947", "192.0.2.7:80", (), "192.0.2.7:80", id="announced"),
        pytest.param("127.0.0.3:7947", None, (), "127.0.0.3:7947", id="bound-to-one"),
        pytest.param("0.0.0.0:7947", None, ("127.0.0.9:1",), "127.0.0.1:7947", id="by-the-route"),
        pytest.param("[::]:7947", None, ("127.0.0.9:1",), "127.0.0.1:7947", id="dual-stack"),
        pytest.param("[::1]:7947", None, (), "[::1]:7947", id="ipv6"),
        pytest.param(
            "0.0.0.0:7947", None, ("[::1]:1", "127.0.0.9:1"), "127.0.0.1:7947", id="not-served"
        ),
    ],
)
def test_own_address_is_chosen_from_bind_and_advertise_settings(
    bound: str, advertised: str | None, seeds: tuple[str, ...], expected: str
) -> None:
    announced = None if advertised is None else Address(advertised)

    address = own_address(Address(bound), announced, [Address(seed) for seed in seeds])

    assert address == expected


def entered(lab: Lab, folder: Path, name: str = "n2") -> None:
    enrol_node(
        folder,
        lab.invite(),
        parse_node_name(name),
        now_unix_seconds=NOW,
        random_bytes=lab.random_bytes,
    )


async def test_only_addresses_of_the_bound_family_are_advertised() -> None:
    answers = [(Address("[fd00::7]:7947"), Address("192.0.2.7:7947")), (Address("[fd00::7]:7947"),)]

    async def find(_names: object) -> tuple[Address, ...]:
        return answers.pop(0)

    announced = AdvertisedAddress(Address("0.0.0.0:7947"), "gpu-01", find=find)

    assert await announced.find(()) == "192.0.2.7:7947"
    assert announced.error is None
    assert await announced.find(()) == "192.0.2.7:7947"
    assert "bind [::] for both families" in str(announced.error)


async def test_ipv6_only_host_advertises_no_unserved_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resolver, "_PROBES", (Address("[::1]:9"),))

    assert not own_address(Address("0.0.0.0:7947"), None, ()).startswith("[")
    assert own_address(Address("[::]:7947"), None, ()) == "[::1]:7947"


async def test_temporary_dns_failure_keeps_the_advertised_address() -> None:
    answers: list[tuple[Address, ...]] = [(Address("192.0.2.7:7947"),), (), ()]

    async def find(names: Sequence[str]) -> tuple[Address, ...]:
        assert names == ("gpu-01.example:7947",)
        return answers.pop(0)

    announced = AdvertisedAddress(Address("0.0.0.0:7947"), "gpu-01.example", find=find)

    assert await announced.find(()) == "192.0.2.7:7947"
    assert announced.error is None
    assert await announced.find(()) == "192.0.2.7:7947"
    assert "gpu-01.example" in str(announced.error)


async def test_advertised_address_is_stable_for_a_multi_address_name() -> None:
    first, second = Address("192.0.2.7:7947"), Address("192.0.2.8:7947")
    answers = [(first, second), (second, first), (second,)]

    async def find(names: Sequence[str]) -> tuple[Address, ...]:
        return answers.pop(0)

    announced = AdvertisedAddress(Address("0.0.0.0:7947"), "gpu-01:7947", find=find)

    assert [await announced.find(()) for _ in range(3)] == [first, first, second]


def test_machine_can_enrol_only_once(tmp_path: Path) -> None:
    lab, folder = Lab(), tmp_path / "identity"
    entered(lab, folder)

    with pytest.raises(EnrolmentRefused, match="already"):
        entered(lab, folder)

    assert load_node(folder).identity.name == "n2"
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700


def test_departed_node_rejoins_with_the_same_key(tmp_path: Path) -> None:
    lab, folder = Lab(), tmp_path / "identity"
    entered(lab, folder)
    before = load_node(folder)
    mark_left(folder)
    assert has_left(folder)

    entered(lab, folder)

    after = load_node(folder)
    assert not has_left(folder)
    assert after.identity.node_id == before.identity.node_id
    assert after.identity.serial != before.identity.serial


@pytest.mark.parametrize("case", ["another-cluster", "another-name"])
def test_departed_node_cannot_rejoin_under_another_identity(tmp_path: Path, case: str) -> None:
    lab, folder = Lab(), tmp_path / "identity"
    entered(lab, folder)
    mark_left(folder)
    before = load_node(folder)

    other = Lab(seed=2, name="other") if case == "another-cluster" else lab
    with pytest.raises(EnrolmentRefused, match="away first"):
        entered(other, folder, "n2" if case == "another-cluster" else "n3")

    assert has_left(folder)
    assert load_node(folder).identity == before.identity


def test_a_renewal_is_for_the_same_rack(tmp_path: Path) -> None:
    lab, folder = Lab(), tmp_path / "identity"
    entered(lab, folder)

    with pytest.raises(EnrolmentRefused, match="rack r02"):
        renew_local_node(
            folder,
            lab.invite(R02),
            now_unix_seconds=NOW + DAY,
            random_bytes=lab.random_bytes,
        )


def test_failed_marker_write_raises_credentials_error(tmp_path: Path) -> None:
    with pytest.raises(CredentialsError):
        mark_left(tmp_path / "nowhere")
    unmark_left(tmp_path)  # does nothing without a marker


def test_the_control_socket_is_for_owner_and_group(tmp_path: Path) -> None:
    opened = open_control_socket(tmp_path)
    path = tmp_path / "agent.sock"

    assert stat.S_IMODE(path.stat().st_mode) == 0o660
    calling = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    calling.connect(str(path))
    opened.setblocking(True)
    accepted, _ = opened.accept()
    assert trio.run(is_allowed, accepted)
    for one in (calling, accepted):
        one.close()
    close_control_socket(opened, tmp_path)
    assert not path.exists()


def test_stale_control_socket_is_replaced(tmp_path: Path) -> None:
    first = open_control_socket(tmp_path)
    first.close()  # as after a kill, the socket file stays

    close_control_socket(open_control_socket(tmp_path), tmp_path)


def test_too_long_control_socket_path_gives_an_error(tmp_path: Path) -> None:
    deep = tmp_path / ("x" * 120)
    deep.mkdir()

    with pytest.raises(ControlSocketUnusable, match="shorter"):
        open_control_socket(deep)


def named(node_id: NodeId) -> str:
    return f"node-{node_id.short}"


def test_only_operator_relevant_effects_become_events() -> None:
    events = ClusterEvents(lambda: float(NOW))
    node_id = NodeId(b"n" * 16)
    change = MemberChanged(
        node_id=node_id, before=MemberState.ALIVE, after=MemberState.SUSPECT, reason="silent"
    )

    made = [
        events.record_effect(effect, named)
        for effect in (
            change,
            Paused(pause_seconds=4.2),
            LocalNodeExcluded(reason="revoked"),
            Alarm(line="a fork"),
        )
    ]

    assert [one["kind"] for one in made if one is not None] == ["member", "pause", "self", "alarm"]
    assert made[0] is not None
    assert (made[0]["before"], made[0]["after"]) == ("alive", "suspect")
    assert made[0]["at"] == "2027-01-15T08:00:00Z"


def test_an_event_names_the_node_that_it_is_about_or_where_it_happened() -> None:
    events = ClusterEvents(lambda: float(NOW))
    events.begin("n01", "began")
    node_id = NodeId(b"n" * 16)
    change = MemberChanged(node_id=node_id, before=None, after=MemberState.ALIVE, reason="joined")

    events.record_effect(change, named)
    events.record_effect(Paused(pause_seconds=4.2), named)
    events.record_effect(Alarm(line="a fork"), named)
    events.add("job", "train", reason="submitted: by ada")

    assert [one["node"] for one in events.after(0)] == ["n01", named(node_id), "n01", None, "n01"]


def test_event_buffer_is_bounded_and_ids_keep_increasing() -> None:
    events = ClusterEvents(lambda: float(NOW))
    first = events.add("alarm", "cluster", reason="0")
    for number in range(1, RETAINED_EVENTS + 5):
        events.add("alarm", "cluster", reason=str(number))

    kept = events.after(0)

    assert len(kept) == RETAINED_EVENTS
    assert events.after(int(str(kept[-3]["id"]))) == kept[-2:]
    assert int(str(kept[0]["id"])) == int(str(first["id"])) + 5


def test_event_ids_increase_across_restarts() -> None:
    before = ClusterEvents(lambda: float(NOW)).add("alarm", "cluster")
    after = ClusterEvents(lambda: float(NOW + 1)).add("alarm", "cluster")

    assert int(str(after["id"])) > int(str(before["id"]))


async def test_follower_wakes_on_an_event_and_on_close() -> None:
    events = ClusterEvents(lambda: float(NOW))
    seen: list[object] = []

    async def follow() -> None:
        number = 0
        while new := await events.newer(number):
            seen.extend(one["reason"] for one in new)
            number = int(str(new[-1]["id"]))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        await trio.testing.wait_all_tasks_blocked()
        events.add("alarm", "cluster", reason="one")
        await trio.testing.wait_all_tasks_blocked()
        events.add("alarm", "cluster", reason="two")
        await trio.testing.wait_all_tasks_blocked()
        events.close()

    assert seen == ["one", "two"]


@pytest.mark.skipif(os.geteuid() != 0, reason="another user is needed")
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # the child takes no lock
def test_other_users_are_denied_on_the_control_socket(tmp_path: Path) -> None:
    opened = open_control_socket(tmp_path)
    (tmp_path / "agent.sock").chmod(0o666)
    tmp_path.chmod(0o755)
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        os.chdir(tmp_path)
        os.setresgid(65_534, 65_534, 65_534)
        os.setgroups([])
        os.setresuid(65_534, 65_534, 65_534)
        calling = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        calling.connect("agent.sock")
        os.read(reading, 1)
        os._exit(0)
    opened.setblocking(True)
    accepted, _ = opened.accept()

    assert not trio.run(is_allowed, accepted)

    os.write(writing, b"x")
    os.waitpid(child, 0)
    accepted.close()
    close_control_socket(opened, tmp_path)
