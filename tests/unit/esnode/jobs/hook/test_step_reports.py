"""A training process reports its steps to the agent, which treats these messages as untrusted
input.

A process can report only for its own PID.
"""

import json
import os
import socket
import sys
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.cluster.queries.listing_wire import listed
from esnode.jobs.document import JobView
from esnode.jobs.hook.esnode_hook import formats, step_targets
from esnode.jobs.hook.step_reports import StepReceiver, StepReport, parse_report
from esnode.jobs.inventory.pace import STEPS
from esnode.jobs.inventory.pace_meter import PaceMeter
from esnode.jobs.inventory.pace_sources import HookSource
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.harness.training.paced_nodes import JOB, gpu_at

UNUSED_PID = 2**30 + os.getpid()
FIELDS = st.sampled_from(StepReport.__struct_fields__[1:])


def message(**fields):
    return json.dumps({"schema": formats.STEPS_SCHEMA, **fields}).encode()


@given(st.binary() | st.dictionaries(FIELDS, st.floats() | st.text() | st.integers()))
def test_any_message_is_refused_or_within_bounds(content):
    report = parse_report(content if isinstance(content, bytes) else message(**content))

    assert report is None or 0 <= report.steps <= 1e12


@given(st.lists(st.dictionaries(FIELDS, st.integers(0, 10**12), min_size=6), min_size=6))
def test_inconsistent_reports_never_break_the_job_list(messages):
    source = HookSource()
    meter = PaceMeter(STEPS, is_timed=True)
    for now, fields in enumerate(messages):
        pace = meter.observe(source.merge({1: parse_report(message(**fields))}), [gpu_at(700)], now)
        row = listed(JobView(job=JOB, training=pace.training))

        (decoded,), _ = decode_job_list(encode_job_list([row], 0))

        assert decoded.training.step == pace.training.step


@pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets exist only on Linux")
@pytest.mark.parametrize("is_own", [True, False])
def test_process_reports_only_for_its_own_pid(is_own):
    pid = os.getpid() if is_own else UNUSED_PID
    receiver = StepReceiver()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(formats.steps_address(pid))
        listener.listen()
        assert receiver.read([pid]) == {}
        with listener.accept()[0] as connection:
            if is_own:
                connection.send(message(steps=6))
                connection.send(message(steps=7))
                assert receiver.read([pid])[pid].steps == 7
            else:
                assert connection.recv(1) == b""
    assert receiver.read([pid]) == {}


def test_finished_call_keeps_its_progress_until_another_step():
    class Trainer:
        state = SimpleNamespace(global_step=20, max_steps=20)

        def train(self):
            pass

    step_targets.patch(SimpleNamespace(__name__="transformers.trainer", Trainer=Trainer))
    Trainer().train()

    assert step_targets.progress(stepped_at_seconds=0.0) == {"step": 20, "last_step": 20}
    assert step_targets.progress(stepped_at_seconds=float("inf")) == {}
