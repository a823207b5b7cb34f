"""Fuzzes the other untrusted inputs: stream frames, certificates, operator records and tokens.

Any input must give a value or the expected error, and nothing unsigned may be accepted.
"""

import random
import time
from collections import Counter
from collections.abc import Callable

from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import NodeId
from cluster.identity.enrolment import InviteOptions, issue_invite, open_invite
from cluster.identity.operator_records import NodeRevoked
from cluster.identity.tokens import format_token, parse_token
from cluster.membership.records import (
    decode_membership_records,
    decode_request,
    encode_membership_record,
)
from cluster.status.report import decode_report
from cluster.status.wire import decode_node_state, decode_rack_state
from cluster.transport.stream_frames import FrameReader, decode_frame
from tests.compat.golden.stream_cases import stream_cases
from tests.fuzz.mutation import Mutator
from tests.fuzz.outcome import GROWTH_BYTES_MAX, WARM_UP, Outcome, Progress, resident_bytes
from tests.support.builders.identities import DAY, R01, Lab
from tests.support.builders.rosters import RosterBuilder

Step = Callable[[], str]
"""Feeds one input to the code under test, and returns the kind of result."""


def frames(seed: int) -> Step:
    """Fuzz the frame decoder with valid, corrupted and spliced frames, split at any byte."""
    chance = random.Random(f"frames {seed}")
    mutator = Mutator(chance)
    good = [case.encoded for case in stream_cases() if case.name.startswith("frame-")]
    inner = [case.encoded for case in stream_cases() if not case.name.startswith("frame-")]
    readers: tuple[Callable[[bytes], object], ...] = (
        decode_request,
        decode_report,
        decode_node_state,
        decode_rack_state,
        lambda data: decode_membership_records([data]),
    )

    def read_stream() -> str:
        stream = b"".join(
            mutator.corrupt(one) if chance.random() < 0.5 else one
            for one in chance.choices(good, k=chance.randint(1, 4))
        )
        reader = FrameReader()
        while stream:
            size = chance.randint(1, len(stream))
            reader.feed(stream[:size])
            stream = stream[size:]
            while (document := reader.next_document()) is not None:
                decode_frame(document)
        return "cut" if reader.is_within_frame else "read"

    def read_inner() -> str:
        data = mutator.corrupt(chance.choice(inner))
        chance.choice(readers)(data)
        return "read"

    def step() -> str:
        try:
            return read_stream() if chance.random() < 0.5 else read_inner()
        except Malformed:
            return "malformed"

    return step


def records(seed: int) -> Step:
    """Fuzz the code that maintains a node's member list.

    The inputs are corrupted certificates, and corrupted signed statements of nodes and operators.
    """
    chance = random.Random(f"papers {seed}")
    mutator = Mutator(chance)
    club = RosterBuilder(seed)
    for number in range(3):
        club.admit(club.newcomer(f"m{number}"))
    operators = club.introduce_operator()
    club.roster.learn([operators, club.say(NodeRevoked(node_id=NodeId(bytes(16)), note="gone"))])
    other = RosterBuilder(seed + 1)
    other.admit(other.newcomer("stranger"))
    foreign = [*other.roster.records_for(()), encode_membership_record(other.introduce_operator())]
    good = [*club.roster.records_for(()), *foreign]
    before = (club.roster.identities(), club.roster.withdrawals(), club.roster.log)

    def step() -> str:
        pick = chance.random()
        data = mutator.join(*chance.choices(good, k=2)) if pick < 0.2 else chance.choice(good)
        learned = club.roster.learn(
            decode_membership_records([mutator.corrupt(data) if pick < 0.9 else data])
        )
        after = (club.roster.identities(), club.roster.withdrawals(), club.roster.log)
        if after != before:
            return "VIOLATION: somebody was believed who signed nothing"
        return "kept" if learned.membership_records else "passed-over"

    return step


def tokens(seed: int) -> Step:
    """Fuzz the parser of invite tokens with the damage that mail, chat and clipboards cause."""
    chance = random.Random(f"tokens {seed}")
    mutator = Mutator(chance)
    lab = Lab(seed)
    options = InviteOptions(rack=R01, ttl_seconds=DAY)
    token = issue_invite(
        lab.keys,
        options,
        seeds=("10.0.0.1:7947",),
        now_unix_seconds=lab.now,
        random_bytes=lab.random_bytes,
    )
    printed = format_token(token)

    def step() -> str:
        text = mutator.corrupt(printed.encode()).decode("utf-8", "replace")
        try:
            opened = open_invite(parse_token(text))
        except Malformed, PeerFault:
            return "refused"
        if opened.seeds != token.seeds or opened.authority.cluster_id != (
            lab.keys.authority.cluster_id
        ):
            return "VIOLATION: another token than was printed"
        return "opened"

    return step


KINDS: dict[str, Callable[[int], Step]] = {"frames": frames, "papers": records, "tokens": tokens}


def run(kind: str, count: int, seed: int, progress: Progress) -> Outcome:
    """Feed `count` inputs of one kind, and return the outcome."""
    outcome = Outcome(kind=kind, seed=seed)
    step = KINDS[kind](seed)
    came: Counter[str] = Counter()
    started = time.perf_counter()
    warm_bytes = resident_bytes()
    for number in range(count):
        if number == int(count * WARM_UP):
            warm_bytes = resident_bytes()
        came[step()] += 1
        outcome.count = number + 1
        if number % 10_000 == 0:
            progress(number, count)
    growth_bytes = resident_bytes() - warm_bytes
    outcome.wall_seconds = time.perf_counter() - started
    outcome.violations = [name for name in came if name.startswith("VIOLATION")]
    if growth_bytes > GROWTH_BYTES_MAX:
        outcome.violations.append(f"memory grew by {growth_bytes} bytes after the warm-up")
    outcome.figures = {"memory_growth_bytes": growth_bytes, "outcomes": dict(came)}
    return outcome
