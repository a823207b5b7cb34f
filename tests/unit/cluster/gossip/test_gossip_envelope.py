"""A flood of forged signatures from members' addresses does not block their valid datagrams."""

import random
from collections import Counter

from cluster.base.ids import ClusterId, NodeId
from cluster.base.signatures import KeyedHashKeyring, Signer
from cluster.gossip.envelope import DatagramAuthenticator, DropReason, Envelope, seal
from cluster.gossip.messages import Address, Version
from cluster.gossip.settings import GossipSettings

CLUSTER = ClusterId(bytes(16))
SETTINGS = GossipSettings()
SECONDS = 10


class AuthenticatorBench:
    """A datagram authenticator, and members that each send from their own address."""

    def __init__(self, count: int) -> None:
        keyring = KeyedHashKeyring()
        self.chance = random.Random(1)
        signers = [keyring.new_signer(self.chance.randbytes) for _ in range(count)]
        self.signers = {NodeId.of_public_key(one.public_key): one for one in signers}
        self.members = tuple(self.signers)
        self.homes = {
            one: Address(f"10.0.{number // 250}.{number % 250 + 1}:7947")
            for number, one in enumerate(self.members)
        }
        self.sent: Counter[NodeId] = Counter()
        self.received: Counter[NodeId] = Counter()
        self.authenticator = DatagramAuthenticator(
            cluster_id=CLUSTER,
            own_id=NodeId(bytes(16)),
            verifier=keyring,
            settings=SETTINGS,
            public_key_of=lambda one: self.signers[one].public_key,
        )

    def send_valid(self, member: NodeId, now: float, source: Address | None = None) -> None:
        """Deliver a valid datagram, by default from the member's own address."""
        signer: Signer = self.signers[member]
        self.sent[member] += 1
        datagram = seal(
            b"payload",
            cluster_id=CLUSTER,
            sender=member,
            version=Version(epoch=1, sequence=self.sent[member]),
            signer=signer,
        )
        opened = self.authenticator.open(datagram, source or self.homes[member], now)
        self.received[member] += isinstance(opened, Envelope)

    def flood(self, sources: list[Address], honest: tuple[NodeId, ...]) -> int:
        """Run a flood of ten seconds, and return how many forged signatures were checked.

        Each source sends 20 forgeries a second. Each honest member sends 5 valid datagrams a second
        from its own address. They arrive in random order.
        """
        false: list[Address | NodeId] = [*sources] * (20 * SECONDS)
        good: list[Address | NodeId] = [*honest] * (5 * SECONDS)
        coming = false + good
        self.chance.shuffle(coming)
        self.received.clear()
        looked_at = 0
        for number, one in enumerate(coming):
            now = 100.0 + SECONDS * number / len(coming)
            if isinstance(one, bytes):
                self.send_valid(one, now)
            else:
                looked_at += (
                    self.authenticator.verify(lambda: False, one, now) is DropReason.SIGNATURE
                )
        return looked_at


def test_flood_from_many_ports_does_not_block_other_members() -> None:
    street = AuthenticatorBench(10)
    thief, *honest = street.members
    ports = [Address(f"10.9.9.9:{port}") for port in range(1000, 1100)]
    for one in honest:
        street.send_valid(one, 0.0)
    for port in ports:
        street.send_valid(thief, 0.0, port)

    street.flood(ports, tuple(honest))

    assert [street.received[one] for one in honest] == [5 * SECONDS] * 9


def test_members_are_still_received_when_all_addresses_are_spoofed() -> None:
    street = AuthenticatorBench(100)
    for one in street.members:
        street.send_valid(one, 0.0)

    looked_at = street.flood(list(street.homes.values()), street.members)

    most = SETTINGS.failed_checks_all_per_second + SETTINGS.failed_checks_shares_per_second
    assert looked_at <= most * (SECONDS + 1)
    assert min(street.received[one] for one in street.members) >= SECONDS / 2
    assert street.received.total() >= 5 * SECONDS * 100 / 3


def test_relayed_datagram_does_not_untrust_its_signers_address() -> None:
    street = AuthenticatorBench(10)
    victim = street.members[1]
    street.send_valid(victim, 0.0)
    for port in range(100):
        street.send_valid(victim, 0.0, Address(f"10.9.9.9:{port}"))

    street.flood([Address(f"10.8.8.8:{port}") for port in range(1000, 1100)], (victim,))

    assert street.received[victim] == 5 * SECONDS


def test_member_spoofing_its_address_does_not_block_others() -> None:
    street = AuthenticatorBench(10)
    thief, victim = street.members[:2]
    for one in street.members:
        street.send_valid(one, 0.0)
    for number in range(100):
        street.send_valid(
            thief, 0.0, street.homes[victim] if number < 50 else Address(f"x:{number}")
        )

    street.flood([Address(f"10.8.8.8:{port}") for port in range(1000, 1100)], (victim,))

    assert street.received[victim] == 5 * SECONDS
