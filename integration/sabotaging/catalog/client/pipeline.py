"""Faults of pipelines and batches: requests that wait, vanish or fail without an error."""

from sabotaging.faults import Fault

CALLS = "client/tests/calls/test_client.py::"
PIPELINE = "client/tests/calls/test_pipeline.py::"

PIPELINE: tuple[Fault, ...] = (
    Fault(
        name="each request of a pipeline starts a thread",
        file="client/connections/driver.py",
        before="if not self._is_attended:",
        after="if True:",
        breaks="A program with a thousand pending requests has a thousand threads.",
        caught_by=(
            "client/tests/connections/test_dropping.py::"
            "test_all_pipelines_of_a_client_share_one_thread"
        ),
    ),
    Fault(
        name="a pipeline sends no requests in the background",
        file="client/connections/driver.py",
        before="if not self._is_driven and self.now() - self._turned_at >= ATTEND_S:",
        after="if False:",
        breaks="The time limits of the requests end before the client sends them.",
        caught_by=PIPELINE + "test_a_pipeline_sends_requests_in_the_background",
    ),
    Fault(
        name="a pipeline accepts requests after the end of its `with` block",
        file="client/futures.py",
        before="if self._has_block_ended:",
        after="if False:",
        breaks="No part of the program receives the errors of these requests.",
        caught_by=PIPELINE + "test_a_pipeline_refuses_requests_after_its_block",
    ),
    Fault(
        name="a pipeline waits for one timeout per window if the cluster does not reply",
        file="client/futures.py",
        before="if has_waited and now - self._progress_at > limit_s / 2:",
        after="if False:",
        breaks="A program with many requests waits for minutes instead of seconds.",
        caught_by="integration/simulator/tests/clients/test_clients_inside.py::"
        "test_a_pipeline_to_an_unresponsive_cluster_waits_for_only_one_timeout",
    ),
    Fault(
        name="a pipeline ignores the requests that failed",
        file="client/futures.py",
        before="if call.has_failure:",
        after="if False:",
        breaks="A program gets no error although the cluster applied none of its writes.",
        caught_by=PIPELINE
        + "test_a_pipeline_block_raises_at_its_end_and_names_the_failed_requests",
    ),
    Fault(
        name="a failure that was handled is raised again",
        file="client/futures.py",
        before="self.is_failure_received = True",
        after="pass",
        breaks="A program that handles each failure cannot leave its pipeline without an error.",
        caught_by=PIPELINE
        + "test_finish_does_not_raise_failures_that_the_program_has_already_read",
    ),
    Fault(
        name="a batch ignores the operations that were refused",
        file="client/futures.py",
        before="if failures:",
        after="if False:",
        breaks="A program that does not check the results treats refused writes as successful.",
        caught_by=CALLS + "test_a_batch_raises_when_the_store_refuses_one_of_its_operations",
    ),
)
