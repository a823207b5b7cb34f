"""Members with real certificates that speak the real protocols, all in one process."""

import contextlib
import functools
import os
import random
from types import SimpleNamespace

import trio

from cluster.base.errors import PeerFault
from cluster.base.structs import replace
from cluster.gossip import envelope, messages, statements, wire
from cluster.gossip.broadcast_queue import BroadcastPriority, BroadcastQueue, retransmit_limit
from cluster.identity import credentials, keyring
from cluster.identity.limit_log import read_limit_log
from cluster.identity.operator_log import read_log
from cluster.membership import records
from cluster.node.factory import chain_of
from cluster.node.state_store import ClusterStateStore
from cluster.power.freeze import active_freezes, freeze_of
from cluster.power.ledger import messages as ledger
from cluster.power.ledger import rack_report
from cluster.power.ledger.domain_config import domain_configs_of
from cluster.power.limit_schedule import levels, rack_limits
from cluster.power.rows import STAMP_BITS, AccountReport, PowerDemand
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, watts_of
from cluster.status import wire as rack_wire
from cluster.status.all_clear import AllClear, ClearDomain
from cluster.status.model import RackBudgetSummary
from cluster.status.report import NodeReport, encode_report
from cluster.status.summary import ObservedNode, summarise
from cluster.status.summary_pace import summary_seconds
from cluster.transport import tls
from cluster.transport.stream import StreamServer
from cluster.transport.stream_frames import Hello
from esnode.base.clock import unix_seconds

FLOOR_WATTS, RACK_WATTS, ROW_WATTS = 5300, 9000, 8000  # all per node
KIND = messages.StatementKind


class StandIns:
    """Stand-ins for every member except the real agent."""

    def __init__(self, site):
        self.site, self.own, self.members = site, site.founder, site.members
        self.cluster_id = self.own.identity.cluster_id
        self.agent = ("127.0.0.1", site.gossip_port)
        self.racks = {}
        for one in self.members:
            self.racks.setdefault(one.rack, []).append(one)
        self.template, self.digest, self.stamp, self.seen = None, 0, 1 << STAMP_BITS, None
        self.demand, self.domains, self.freezes = PowerDemand(demand_watts=0), {}, ()
        self.agents, self.down, self.down_count = {self.agent}, {}, 0
        self.agent_reports = {}
        self.queue, self.terms, self.verdicts = BroadcastQueue(), {}, {}

    def sign_statement(self, one, kind, body):
        one.statements_count += 1
        version = messages.Version(epoch=1, sequence=one.statements_count)
        return statements.sign_statement(
            kind, version, body, cluster_id=self.cluster_id, signer=one.keys.signer
        )

    def send(self, one, parts, to=None, is_signed=True):
        if one.is_down:
            return
        one.sent += 1
        parts = [part if isinstance(part, bytes) else wire.encode_message(part) for part in parts]
        data = envelope.seal(
            wire.join_messages(parts),
            cluster_id=self.cluster_id,
            sender=one.id,
            version=messages.Version(epoch=1, sequence=one.sent * is_signed),
            signer=one.keys.signer if is_signed else None,
        )
        with contextlib.suppress(OSError):
            one.udp.sendto(data, to or self.agent)

    def send_power(self, one, domain, message, channel=1):
        payload = ledger.encode_message(domain, message)
        self.send(one, [messages.Application(channel=channel, priority=0, payload=payload)])

    def follow_log(self):
        """Learn the operator's commands by reading the real agent's files, which costs the agent no
        CPU time.
        """
        files = [self.site.state / name for name in ("operator.log", "limits.log")]
        if self.seen == (seen := [path.stat().st_size for path in files if path.exists()]):
            return
        self.seen, store = seen, ClusterStateStore(self.site.state)
        trusting, authority = SimpleNamespace(verify=lambda **_: True), self.own.authority
        chain, detached = (
            records.decode_membership_records(log.peek())
            for log in (store._operators, store._limits)
        )
        log = read_log(
            chain, authority, verifier=trusting, read_certificate=keyring.read_certificate
        )
        limits = read_limit_log(detached, authority, log.operators, trusting).limits
        self.freezes, self.domains, now = active_freezes(log), {}, unix_seconds()
        down = {one.id for rack in self.down.values() for one in rack}
        for domain, config in domain_configs_of(log).items():
            version, named = config.version, rack_limits(limits, domain.removeprefix("rack:"))
            if lower := levels(named, config.budget_watts, now, now):
                # As agents do, make up for the failed members, which keep their old caps.
                lost = sum(shares for node, shares in config.genesis.shares if node in down)
                left = config.layout.shared_watts(min(lower.values())) * SHARES_TOTAL
                version = replace(
                    version, watts=(left - lost * version.watts) // (SHARES_TOTAL - lost)
                )
            self.terms[domain] = config, min(lower.values(), default=None)
            floors = {slot.node_id: slot.floor_watts for slot in config.slots}
            for node, shares in config.genesis.shares:
                self.domains.setdefault(node, {})[domain] = shares, version, floors[node]
        for name, rack in self.racks.items():
            terms = map(self.terms.get, self.domains.get(rack[0].id, ()))
            verdict = bool(self.freezes), [(config.version, limit) for config, limit in terms]
            if verdict != self.verdicts.get(name):
                self.verdicts[name], min(rack, key=lambda one: one.id).summary = verdict, b""

    def fail_members(self):
        """Take as many imitated nodes down as the benchmark has asked for.

        The other nodes of their racks report the failures.
        """
        path, own = self.site.root / "down", self.own.identity.rack
        count = int(path.read_text() or 0) if path.exists() else 0
        others = [rack for name, rack in self.racks.items() if name != own]
        if count > self.down_count:
            rack = others[self.down_count * len(others) // count]
            one = rack.pop()
            one.is_down, self.down_count = True, self.down_count + 1
            one.server.cancel()
            one.last_state = rack_wire.encode_node_state(self.state(one))
            self.down.setdefault(one.rack, []).append(one)
            for accuser in rack:
                accuser.summary = b""
            for accuser in random.sample([rack[0] for rack in others], 3):
                claim = (one.id, one.alive.version.epoch, one.alive.version.sequence, 0)
                self.send(accuser, [self.sign_statement(accuser, KIND.FAILED, claim)])

    def row(self, one, domain):
        shares, version, _ = self.domains[one.id][domain]
        self.stamp += 1
        return AccountReport(
            node_id=one.id,
            stamp=self.stamp,
            epoch=FIRST_EPOCH,
            version=version,
            demand=self.demand,
            shares=shares + sum(one.credits.get(domain, {}).values()),
        )

    def state(self, one):
        domains = self.domains.get(one.id, {})
        caps = (floor + watts_of(shares, at.watts) for shares, at, floor in domains.values())
        return replace(
            self.template,
            power_cap_watts=min(caps, default=None),
            is_power_unset=False,
            power_rows=tuple((domain, self.row(one, domain)) for domain in domains),
            conditions=(),
            flags=("frozen",) if freeze_of(self.freezes, one.rack) else (),
        )

    def report(self, one):
        key = self.domains.get(one.id), bool(self.freezes)
        if one.report[0] != key:
            state = rack_wire.encode_node_state(self.state(one))
            ages = {"contact_age_seconds": 0.5, "state_age_seconds": 0.5}
            one.report = (
                key,
                encode_report(NodeReport(node_id=one.id, status="alive", state=state, **ages)),
            )
        return one.report[1]

    def handle(self, one, message, source):
        if isinstance(message, messages.Ping):
            self.agents.add(source)
            self.digest = message.view_digest
            self.send(one, [messages.Ack(nonce=message.nonce, view_digest=self.digest)], source)
        elif isinstance(message, messages.Statement) and message.is_claim:
            claim = statements.read_claim(message.body)
            accused = self.site.by_id.get(claim.subject)
            if accused and not accused.is_down and claim.subject_version == accused.alive.version:
                accused.alive = self.sign_statement(accused, KIND.MEMBER, accused.body)
            if accused:
                self.send(accused, [accused.alive], source)
        elif isinstance(message, messages.Statement) and message.kind is KIND.STATE:
            state = rack_wire.decode_node_state(statements.read_state(message.body))
            if source == self.agent and state.power_rows:
                own = NodeReport(
                    node_id=self.own.identity.node_id,
                    status="alive",
                    state=statements.read_state(message.body),
                    state_age_seconds=0.5,
                )
                if state.power_rows[0][1].node_id == own.node_id:
                    self.agent_reports = {self.own.identity.rack: [encode_report(own)]}
            if state.power_lowest_watts and state.power_draw_watts and not self.template:
                self.template = state
            if state.power_rows:
                self.demand = state.power_rows[0][1].demand
        elif isinstance(message, messages.Application) and message.channel == 1:
            domain, request = ledger.decode_message(message.payload)
            if domain not in self.domains.get(one.id, {}):
                return
            credits = one.credits.setdefault(domain, {})
            if isinstance(request, ledger.Grant):
                credits[request.sequence] = request.shares
                row = self.row(one, domain)
                self.send_power(
                    one,
                    domain,
                    ledger.Receipt(epoch=request.epoch, sequence=request.sequence, row=row),
                )
            elif isinstance(request, ledger.RollbackQuery):
                self.send_power(
                    one,
                    domain,
                    ledger.RollbackResponse(
                        epoch=FIRST_EPOCH,
                        incarnation=request.incarnation,
                        known_incarnation=request.incarnation,
                        sequence=max(credits, default=0),
                        row=self.row(one, domain),
                    ),
                )

    async def answer(self, one, caller, kind, body):
        if kind == "papers":
            is_full = not records.decode_request(body).node_ids
            return [records.wrap_statement(m.alive.encoded) for m in self.members if is_full]
        if kind == "rack" and self.template:
            live = sorted(self.racks[one.rack], key=lambda member: member is not one)
            down = (
                NodeReport(node_id=m.id, status="failed", state=m.last_state, state_age_seconds=60)
                for m in self.down.get(one.rack, ())
            )
            return [
                *map(self.report, live),
                *map(encode_report, down),
                *self.agent_reports.get(one.rack, ()),
            ]
        if kind == "view":
            own = NodeReport(node_id=one.id, status="alive", view_digest=self.digest)
            return [encode_report(own), *(part for node, part in self.view if node != one.id)]
        if kind == "clock/1":
            return [str(unix_seconds()).encode()]
        raise PeerFault("a stand-in does not serve this request")

    @functools.cached_property
    def view(self):
        nodes = (self.own.identity.node_id, *self.site.by_id)
        return [(node, encode_report(NodeReport(node_id=node, status="alive"))) for node in nodes]

    async def serve(self, one, nursery):
        @functools.cache
        def context():
            credentials.save_node(folder := self.site.root / "keys" / one.id.hex(), one.keys)
            return tls.server_context(folder, one.keys.authority)

        own, issuer = (certificate.der for certificate in one.keys.chain)
        server = StreamServer(
            context=SimpleNamespace(wrap_bio=lambda *a, **k: context().wrap_bio(*a, **k)),
            answer=functools.partial(self.answer, one),
            introduce=lambda seen: Hello(
                certificate=own,
                issuer_certificate=issuer,
                advertised=one.address,
                seen=seen,
                agent_version=self.template.agent_version if self.template else "",
            ),
        )
        if one.id == min(m.id for m in self.racks[one.rack]):
            context()

        async def serve_streams():
            with one.tcp, trio.CancelScope() as one.server:
                if one.tcp.fileno() >= 0:  # closed on one member per rack if descriptors are short
                    await server.run([one.tcp])

        nursery.start_soon(serve_streams)
        while True:
            await trio.lowlevel.wait_readable(one.udp)
            data, source = one.udp.recvfrom(2000)
            opened = envelope.parse_envelope(data, self.cluster_id)
            for message in (
                wire.decode_payload(opened.payload) if hasattr(opened, "payload") else ()
            ):
                self.handle(one, message, source)

    def report_rack(self, rack, domain, second):
        nodes = []
        for index, one in enumerate(rack):
            state, row = self.state(one), self.row(one, domain)
            load = rack_report.NodeLoad(
                draw_watts=state.power_draw_watts, cap_watts=state.power_cap_watts
            )
            nodes.append(
                rack_report.ReportedNode(
                    node_id=one.id,
                    load=load,
                    revision=hash((row.shares, row.version, row.demand)) % 2**32,
                    row=None if (second + index) % 5 else row,
                )
            )
        self.send_power(rack[0], domain, rack_report.RackReport(nodes=tuple(nodes)), channel=2)

    def all_clear(self, speaker):
        state, is_quiet, domains = self.state(speaker), speaker.rack not in self.down, []
        for config, limit in map(self.terms.get, self.domains.get(speaker.id, ())):
            count = len(config.genesis.shares)
            domains.append(
                ClearDomain(
                    domain_id=config.domain_id,
                    sequence=config.version.sequence,
                    grade="A" if is_quiet else "B",
                    limit_watts=limit,
                    draw_watts=round(count * state.power_draw_watts),
                    caps_watts=round(count * state.power_cap_watts),
                    is_draw_complete=is_quiet,
                )
            )
        return AllClear(is_quiet=is_quiet, is_frozen=bool(state.flags), domains=tuple(domains))

    def gossip_summaries(self, due):
        """Send the real agent gossip messages that each summarize another rack's status.

        They come at the average rate at which a node of a real cluster receives them.
        """
        for rack in due:
            speaker = min(rack, key=lambda one: one.id)
            if not speaker.summary:
                seen = [
                    ObservedNode(status="alive", state=self.state(m), age_seconds=0.5) for m in rack
                ]
                down = self.down.get(speaker.rack, ())
                seen += [ObservedNode(status="failed", state=None, age_seconds=None) for _ in down]
                power = RackBudgetSummary(
                    budget_watts=RACK_WATTS * len(seen),
                    stranded_watts=0,
                    grade="B" if down else "A",
                )
                speaker.summary = rack_wire.encode_rack_state(
                    replace(
                        summarise(speaker.rack, seen, power=power),
                        all_clear=self.all_clear(speaker),
                    )
                )
            encoded = wire.encode_message(
                self.sign_statement(speaker, KIND.SUMMARY, (speaker.rack, speaker.summary))
            )
            copies = retransmit_limit(max(50, len(self.members)), 4)
            self.queue.add((speaker.rack,), encoded, BroadcastPriority.SUMMARY, copies)
        for _ in range(3):
            if parts := self.queue.fill(envelope.PAYLOAD_BYTES_MAX - 2):
                for agent in self.agents:
                    self.send(random.choice(self.members), parts, agent, is_signed=False)

    async def run(self):
        own, parent = self.own.identity, os.getppid()
        others = [rack for name, rack in self.racks.items() if name != own.rack]
        async with trio.open_nursery() as nursery:
            for one in self.members:
                one.body = (
                    one.keys.identity.name,
                    one.rack,
                    (one.address,),
                    chain_of(one.keys).hash,
                )
                one.alive = self.sign_statement(one, KIND.MEMBER, one.body)
                nursery.start_soon(self.serve, one, nursery)
            await trio.sleep(0.1)
            (self.site.root / "ready").touch()
            tick, due = 0, trio.current_time()
            while os.getppid() == parent:
                tick, due = tick + 1, max(due + 0.1, trio.current_time())
                await trio.sleep_until(due)
                if not self.template:
                    continue
                self.fail_members()
                if tick % 5 == 0:
                    self.follow_log()
                    ping = messages.Ping(nonce=tick, target=own.node_id, view_digest=self.digest)
                    self.send(random.choice(self.members), [ping])
                for one in self.racks[own.rack][tick % 10 :: 10]:
                    state = rack_wire.encode_node_state(self.state(one))
                    self.send(
                        one, [self.sign_statement(one, KIND.STATE, (state,))], is_signed=False
                    )
                for rack in others[tick % 10 :: 10]:
                    for domain in self.domains.get(rack[0].id, {}).keys() & self.domains.get(
                        own.node_id, {}
                    ):
                        self.report_rack(rack, domain, tick // 10)
                if self.site.has_summaries:
                    period = round(10 * summary_seconds(len(self.racks)))
                    changed = [
                        rack
                        for rack in others[tick % 50 :: 50]
                        if not min(rack, key=lambda one: one.id).summary
                    ]
                    self.gossip_summaries(others[tick % period :: period] + changed)
            nursery.cancel_scope.cancel()
