"""Faults of the client: repeated requests, sessions, watches, locks and leases.

Letters with a number, such as G1, are scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

ARGUMENTS = "client/tests/calls/test_arguments.py::"
NAMESPACES = "client/tests/calls/test_namespaces.py::"
DROPPING = "client/tests/connections/test_dropping.py::"
FORKS = "client/tests/connections/test_forks.py::"
PICKLING = "client/tests/calls/test_pickling.py::"
TARGET = "client/tests/calls/test_target.py::"

CLIENT: tuple[Fault, ...] = (
    Fault(
        name="closing an asyncio client after a fork waits for a thread of the parent",
        file="client/aio/bridge.py",
        before="self._follow_fork()",
        after="pass",
        inside="Bridge.close",
        breaks="A forked process that closes the client hangs.",
        caught_by=FORKS + "test_an_asyncio_client_and_its_watch_work_in_the_loop_of_a_child",
    ),
    Fault(
        name="an asyncio watch can be used in a second event loop",
        file="client/aio/watch.py",
        before="if news.get_loop() is not asyncio.get_running_loop():",
        after="if False:",
        breaks="The watch never wakes its reader there, so the reader gets no events (F6).",
        caught_by="client/tests/aio/test_aio_watch.py::"
        "test_a_watch_cannot_be_used_in_another_event_loop",
    ),
    Fault(
        name="a status request that could not be sent raises an unexpected error",
        file="client/cluster/status_client.py",
        before="if error.errno not in (zmq.EAGAIN, zmq.EFSM):",
        after="if error.errno != zmq.EAGAIN:",
        breaks="`metastore status` ends with a traceback instead of the reason.",
        caught_by="client/tests/connections/test_keys.py::"
        "test_a_status_connection_refused_before_the_request_was_sent_reports_the_reason",
    ),
    Fault(
        name="wrong use of the client raises an operational error",
        file="client/errors.py",
        before="class ClientMisused(ProgrammingError):",
        after="class ClientMisused(OperationalError):",
        breaks=(
            "A program that retries after every operational error repeats its own mistake without "
            "end."
        ),
        caught_by=ARGUMENTS + "test_programming_errors_are_not_operational_errors",
    ),
    Fault(
        name="a refusal due to the state of the store raises InvalidRequest",
        file="client/results.py",
        before="return RequestRefused(message, code)",
        after="return InvalidRequest(message, code)",
        breaks="A program gives up a write that could succeed later.",
        caught_by=ARGUMENTS
        + "test_refusals_due_to_the_state_of_the_store_differ_from_invalid_requests",
    ),
    Fault(
        name="the time limit of an asyncio write includes its time in the queue",
        file="client/aio/turns.py",
        before="call.deadline = clock.now() + limit_s",
        after="pass",
        breaks=(
            "Some of many simultaneous writes time out, although the cluster serves them one after "
            "another."
        ),
        caught_by="client/tests/aio/test_aio_turns.py::"
        "test_the_time_limit_of_a_queued_write_starts_when_the_write_can_be_sent",
    ),
    Fault(
        name="the client does not check a number before it sends a request",
        file="client/arguments.py",
        before="if type(number) is not int or not minimum <= number <= maximum:",
        after="if False:",
        breaks="The node refuses the request, and the error does not name the wrong argument.",
        caught_by=ARGUMENTS + "test_the_error_for_a_wrong_argument_names_it_and_its_valid_values",
    ),
    Fault(
        name="importing the node also imports the client",
        file="client/root/__init__.py",
        before="if TYPE_CHECKING:",
        after='if import_module("metastore.client"):',
        breaks="Every node starts more slowly and needs more memory.",
        caught_by=TARGET + "test_importing_the_node_does_not_import_the_client",
    ),
    Fault(
        name="the client prints its warnings to the standard error by default",
        file="client/__init__.py",
        before='logging.getLogger("metastore.client").addHandler(logging.NullHandler())',
        breaks="A program without a logging configuration prints the messages of a library.",
        caught_by=TARGET
        + "test_a_client_prints_nothing_to_the_standard_error_without_logging_configuration",
    ),
    Fault(
        name="pickle restores an error of the client with the error's constructor",
        file="client/errors.py",
        before="return _restored, (type(self), *self.args), self.__dict__",
        after="return type(self), self.args, self.__dict__",
        breaks="A LeaseLost error in a process pool breaks the whole pool.",
        caught_by=PICKLING + "test_an_error_with_a_cause_comes_back_from_a_process_pool",
    ),
    Fault(
        name="the thread of the leases keeps a reference to its client while it waits",
        file="client/connections/system_environment.py",
        before="del background",
        breaks="A client that the program no longer uses is never garbage-collected.",
        caught_by=DROPPING
        + "test_a_garbage_collected_client_releases_its_file_descriptors_and_threads",
    ),
    Fault(
        name="a garbage-collected asyncio client does not end its thread",
        file="client/aio/bridge.py",
        before="self._driving.drop()",
        breaks="The thread runs until the process ends.",
        caught_by=DROPPING + "test_a_garbage_collected_asyncio_client_with_a_lease_ends_its_thread",
    ),
    Fault(
        name="a put without a value stores an empty value",
        file="client/ops.py",
        before="if not has_value and not ignore_value:",
        after="if False:",
        breaks="If a program omits the value by mistake, the stored value is lost.",
        caught_by=ARGUMENTS + "test_an_asyncio_put_without_a_value_is_refused",
    ),
    Fault(
        name="any text is accepted as the value of the argument `prefix`",
        file="client/keys.py",
        before='check_flag("prefix", prefix)',
        breaks='`delete("jobs", prefix="no")` deletes many keys.',
        caught_by=ARGUMENTS + "test_the_error_for_a_wrong_argument_names_it_and_its_valid_values",
    ),
    Fault(
        name="a range without an end leaves its namespace",
        file="client/calls/namespace.py",
        before="return self.whole_key(key), prefix_end(self.prefix)",
        after="return self.whole_key(key), range_end",
        breaks="A delete of all keys of a namespace also deletes the keys behind it.",
        caught_by=NAMESPACES + "test_a_namespace_gives_the_results_of_a_store_of_its_own",
    ),
    Fault(
        name="a namespace passes on operations that it does not know",
        file="client/calls/namespace.py",
        before="elif kind not in _OF_LEASES:",
        after="elif False:",
        breaks="A new operation changes keys outside of the namespace.",
        caught_by=NAMESPACES + "test_a_namespace_refuses_an_operation_that_could_leave_it",
    ),
    Fault(
        name="a pipeline ignores its namespace",
        file="client/futures.py",
        before="sent = self._namespace.whole_operations(operations)",
        after="pass",
        breaks="A program overwrites the keys of another one.",
        caught_by=NAMESPACES + "test_a_namespace_gives_the_results_of_a_store_of_its_own",
    ),
)
