"""The commands that run until a signal: `watch`, `lock`, `elect` and `lease keep-alive`.

Tested with scripted nodes: output, signals and exit codes. Also the usage errors of the
commands for the store."""

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psutil
import pytest
from click.testing import Result

from integration.support.stalled_outputs import full_pipe
from metastore.cli import lock
from metastore.cli.process_tree import stop_tree, tree_of
from metastore.client.recipes.acquisition import Acquisition
from metastore.client.tests.fake_cluster import use_real_state
from metastore.client.tests.scripted_watches import send_events, watches
from metastore.testing.waiting import eventually
from metastore.transport.protocol import envelope
from metastore.transport.protocol.operations import LeaseKeepAlive

pytestmark = pytest.mark.extended  # starts processes

WAIT_S = 20.0
type Run = Callable[..., Result]


@contextmanager
def running(cluster: Any, *arguments: str, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Runs the command in a new process. Kills the process if the block fails or takes too long."""
    command = [sys.executable, "-m", "metastore.cli.main"]
    command += ["--endpoints", cluster.leader.address, *arguments]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | options
    with subprocess.Popen(command, **options) as process:
        watchdog = threading.Timer(WAIT_S, process.kill)
        watchdog.start()
        try:
            yield process
            process.wait()
        except BaseException:
            process.kill()
            raise
        finally:
            watchdog.cancel()


def line_of(process: subprocess.Popen[bytes]) -> bytes:
    assert process.stdout is not None
    return process.stdout.readline().rstrip(b"\n")


def errors_of(process: subprocess.Popen[bytes]) -> bytes:
    assert process.stderr is not None
    return process.stderr.read()


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("put", "a"), "specify a VALUE"),
        (("put", "a", "1", "--ignore-value"), "specify a VALUE"),
        (("put", "a", "1", "--lease", "1", "--ignore-lease"), "mutually exclusive"),
        (("put", "a", "1", "--lease", "x"), "'x' is not a lease ID"),
        (("del", "a", "--prefix", "--range-end", "b"), "mutually exclusive"),
        (("txn", "--if", "value a = 1"), "is empty"),
        (("txn", "--then", "jump"), "'jump' is not an operation"),
        (("stauts",), "Did you mean 'status'"),
        (("elect", "chief"), "specify a VALUE"),
        (("elect", "chief", "a", "--listen"), "specify a VALUE"),
        (("lease", "ttl", "x"), "is not a lease ID"),
        (("--timeout", "nan", "get", "a"), "number of seconds"),
        (("--endpoints", "no where", "get", "a"), "no where"),
        (("compact", "0"), "0 is not in the range"),
    ],
)
def test_wrong_usage_exits_with_2_and_an_explanation(
    run: Run, arguments: tuple[str, ...], words: str
) -> None:
    found = run(*arguments)
    assert found.exit_code == 2
    assert words in found.stderr


def test_watch_prints_events_reconnects_and_exits_on_ctrl_c(cluster: Any) -> None:
    node = cluster.leader
    with running(cluster, "watch", "a", "--prefix", "--prev") as process:
        node.wait_for(lambda: len(watches(node)) == 1)
        before = (b"a", b"1", 2, 2, 1, 0)
        send_events(node, 3, ((b"a", b"2", 2, 3, 2, 0), before))
        assert line_of(process) == b"put\ta\t2\t1"
        node.break_connections()
        node.wait_for(lambda: len(watches(node)) == 2)
        send_events(node, 4, ((b"a", b"", 0, 4, 0, 0), None))
        assert line_of(process) == b"delete\ta"
        process.send_signal(signal.SIGINT)
        assert errors_of(process) == b""
    assert process.returncode == 0


def test_watch_exits_with_141_as_soon_as_its_output_pipe_is_closed(cluster: Any) -> None:
    node = cluster.leader
    with running(cluster, "watch", "a") as process:
        node.wait_for(lambda: len(watches(node)) == 1)
        send_events(node, 3, ((b"a", b"1", 2, 3, 1, 0), None))
        assert line_of(process) == b"put\ta\t1"
        assert process.stdout is not None
        process.stdout.close()  # no further change follows
        assert errors_of(process) == b""
    assert process.returncode == 141


def test_watch_reports_that_no_node_serves_it(cluster: Any) -> None:
    node = cluster.leader
    with running(cluster, "watch", "a") as process:
        node.wait_for(lambda: len(watches(node)) == 1)
        send_events(node, 3, ((b"a", b"1", 2, 3, 1, 0), None))
        assert line_of(process) == b"put\ta\t1"
        node.stop()
        assert process.stderr is not None
        assert b"metastore: watches and mirrors are not current" in process.stderr.readline()
        process.send_signal(signal.SIGINT)


def test_a_watch_with_a_count_ends_by_itself(cluster: Any) -> None:
    node = cluster.leader
    with running(cluster, "watch", "a", "--count", "1") as process:
        node.wait_for(lambda: len(watches(node)) == 1)
        send_events(node, 3, ((b"a", b"1", 2, 3, 1, 0), None))
        assert line_of(process) == b"put\ta\t1"
        assert process.wait(20) == 0


def test_watch_prints_json_and_reports_a_compaction(cluster: Any) -> None:
    node = cluster.leader
    with running(cluster, "watch", "a", "-o", "json", "--rev", "2") as process:
        node.wait_for(lambda: len(watches(node)) == 1)
        send_events(node, 3, ((b"a", b"\xff", 2, 3, 2, 255), (b"a", b"1", 2, 2, 1, 0)))
        assert json.loads(line_of(process)) == {
            **{"kind": "put", "revision": 3, "key": "a", "value_base64": "/w=="},
            **{"version": 2, "lease": "ff", "previous_value": "1"},
        }
        node.push(envelope.Canceled(watches(node)[-1].request_id, 9, "compacted").encode())
        assert b"the oldest revision is 9" in errors_of(process)
    assert process.returncode == 1


def test_lease_keep_alive_runs_until_sigterm(cluster: Any) -> None:
    cluster.answers[LeaseKeepAlive] = [0, 1, 60]
    with running(cluster, "lease", "keep-alive", "5f") as process:
        assert line_of(process) == b"5f 60"
        process.send_signal(signal.SIGTERM)
    assert process.returncode == 0


def test_lease_keep_alive_renews_even_if_nobody_reads_its_output(cluster: Any) -> None:
    def renew(operation: LeaseKeepAlive) -> list[int]:
        renewals.append(operation)
        return [0, 1, 1]

    renewals: list[LeaseKeepAlive] = []
    cluster.answers[LeaseKeepAlive] = renew
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    os.write(writer, bytes(1 << 20))  # fills the pipe
    os.set_blocking(writer, True)
    command = [sys.executable, "-m", "metastore.cli.main", "--endpoints", cluster.leader.address]
    with subprocess.Popen([*command, "lease", "keep-alive", "5f"], stdout=writer) as process:
        try:
            eventually("three renewals", lambda: len(renewals) >= 3, WAIT_S)
        finally:
            process.kill()
            os.close(reader)
            os.close(writer)


def test_lock_passes_its_token_to_the_command_and_returns_the_exit_code(
    run: Run, cluster: Any, capfd: pytest.CaptureFixture[str]
) -> None:
    use_real_state(cluster)
    script = 'echo "$METASTORE_LOCK_KEY $METASTORE_FENCING_TOKEN"; exit 7'
    done = run("lock", "jobs", "--", "sh", "-c", script)
    assert done.exit_code == 7
    key, token = capfd.readouterr().out.split()
    assert key.startswith("_locks/jobs/")
    assert int(token) == 2
    assert cluster.data == {}
    assert run("lock", "jobs", "--", "sh", "-c", "kill -9 $$").exit_code == 137
    missing = run("lock", "jobs", "--", "./no-such-command")
    assert (missing.exit_code, "cannot run ./no-such-command" in missing.stderr) == (127, True)
    assert cluster.data == {}


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ([], "_locks/jobs/99"),
        (["--namespace", "shop/"], "shop/_locks/jobs/99"),
        (["--etcd-compatible"], "jobs/99"),
    ],
)
def test_lock_exits_with_75_if_the_lock_is_not_free_in_time(
    run: Run, cluster: Any, options: list[str], key: str
) -> None:
    use_real_state(cluster)
    run("lease", "grant", "60", "--id", "99")
    run("put", key, "", "--lease", "99")
    found = run("lock", *options, "--wait", "0.05", "jobs", "--", "touch", "ran")
    assert found.exit_code == 75
    assert "'jobs' was not free within 0.05 s: the etcd client with the lease 99" in found.stderr
    assert not os.path.exists("ran")
    assert list(cluster.data) == [key.encode()]


def test_the_command_is_stopped_when_the_lock_is_lost(run: Run, cluster: Any) -> None:
    use_real_state(cluster)
    script = "echo runs; exec sleep 15"
    with running(cluster, "lock", "jobs", "--ttl", "4", "--", "sh", "-c", script) as process:
        assert line_of(process) == b"runs"
        run("del", "_locks/jobs/", "--prefix")
        errors = errors_of(process)
    assert process.returncode == 75
    assert b"was lost; stopping the command" in errors
    assert b"was deleted" in errors


def test_the_command_is_stopped_even_if_nobody_reads_the_errors(run: Run, cluster: Any) -> None:
    use_real_state(cluster)
    script = "echo $$; exec yes >&2"  # fills the pipe, as a pager or a stalled log driver would
    with running(cluster, "lock", "jobs", "--ttl", "4", "--", "sh", "-c", script) as process:
        command = int(line_of(process))
        run("del", "_locks/jobs/", "--prefix")
        eventually("the command has ended", lambda: not tree_of(command), WAIT_S / 2)
        assert b"was lost; stopping the command" in errors_of(process)
    assert process.returncode == 75


@pytest.mark.parametrize("streams", [["stderr"], ["stdout", "stderr"]], ids=" and ".join)
@pytest.mark.parametrize(
    ("arguments", "code"),
    [("lock jobs", 75), ("lock jobs -- sleep 60", 75), ("elect jobs host-a", 1)],
)
def test_a_holder_exits_after_a_loss_even_if_nobody_reads_its_output(
    run: Run, cluster: Any, arguments: str, code: int, streams: list[str]
) -> None:
    use_real_state(cluster)
    name, *rest = arguments.split()
    with full_pipe() as pipe:
        outputs = dict.fromkeys(streams, pipe)
        with running(cluster, name, "--ttl", "3", *rest, **outputs) as process:
            eventually("it has a key", lambda: "jobs" in run("get", "_", "--prefix").stdout, WAIT_S)
            run("del", "_", "--prefix")
    assert process.returncode == code


def test_lease_keep_alive_exits_after_a_loss_even_if_nobody_reads_its_errors(cluster: Any) -> None:
    use_real_state(cluster)
    with full_pipe() as pipe, running(cluster, "lease", "keep-alive", "5f", stderr=pipe) as process:
        pass
    assert process.returncode == 1


def test_the_command_is_stopped_before_another_client_can_get_the_lock(
    run: Run, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_real_state(cluster)

    def be_short_once_it_runs(_: Acquisition) -> float:
        return 0.5 if os.path.exists("runs") else 60.0

    monkeypatch.setattr(Acquisition, "remaining", be_short_once_it_runs)
    monkeypatch.setattr(lock, "POLL_INTERVAL_S_MAX", 0.01)
    script = "trap 'touch asked-to-end' TERM; echo $$ > runs; while :; do sleep 0.01; done"
    found = run("lock", "jobs", "--", "sh", "-c", script)
    assert found.exit_code == 75
    assert "the lock cannot be renewed; stopping the command" in found.stderr
    assert os.path.exists("asked-to-end")
    with open("runs") as file, pytest.raises(ProcessLookupError):
        os.kill(int(file.read()), 0)


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_the_command_and_its_children_end_if_metastore_is_killed(cluster: Any, number: int) -> None:
    use_real_state(cluster)
    script = "(trap '' TERM; echo runs; sleep 15; echo survived) & wait"
    with running(cluster, "lock", "jobs", "--ttl", "2", "--", "sh", "-c", script) as process:
        assert line_of(process) == b"runs"
        process.send_signal(number)
        assert line_of(process) == b"", "the command or one of its children survived"


@pytest.mark.linux
@pytest.mark.parametrize("cause", ["SIGTERM", "SIGINT", "killed script", "lost lock"])
def test_lock_stops_the_orphaned_workers_of_an_interrupted_script_but_no_daemon(
    run: Run, cluster: Any, cause: str
) -> None:
    use_real_state(cluster)
    # Each process prints its ID when it is ready, and runs until the test closes its input.
    script = """
        exec 3<&0
        trap 'exit 1' TERM INT
        echo $(sh -c 'trap "" TERM; echo $$; exec cat <&3 >&2' &)
        echo $(setsid sh -c 'echo $$; exec cat <&3 >&2' &)
        cat <&3 &
        echo $$
        wait
    """
    words = ("lock", "jobs", "--ttl", "4", "--", "sh", "-c", script)
    with running(cluster, *words, stdin=subprocess.PIPE, process_group=0) as process:
        worker, daemon, shell = (int(line_of(process)) for _ in range(3))
        if cause == "lost lock":
            run("del", "_locks/jobs/", "--prefix")
            process.wait()
        elif cause == "killed script":
            os.kill(shell, signal.SIGKILL)
        else:
            os.killpg(process.pid, signal.Signals[cause])
        eventually("the lock is free", lambda: not cluster.data)
        assert not tree_of(worker)
        assert tree_of(daemon)


@pytest.mark.linux
def test_lock_reaps_the_orphans_that_it_adopts(cluster: Any) -> None:
    use_real_state(cluster)
    script = "exec 3<&0; echo $(cat <&3 >&2 & echo $!); read line; exit 7"
    words = ("lock", "jobs", "--", "sh", "-c", script)
    with running(cluster, *words, stdin=subprocess.PIPE) as process:
        orphan = psutil.Process(int(line_of(process)))
        orphan.kill()
        eventually("no zombie is left", lambda: not orphan.is_running())
        process.communicate()
    assert process.returncode == 7


def test_an_orphan_that_appears_after_the_first_sigkill_is_killed_too() -> None:
    stubborn = ["sh", "-c", "trap '' TERM; echo runs; exec cat"]
    with (
        subprocess.Popen(stubborn, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as late,
    ):
        assert line_of(worker) == b"runs"
        stop_tree(tree_of(worker.pid), 0.0, lambda: tree_of(late.pid) if worker.poll() else [])
    assert late.returncode == -signal.SIGKILL


def test_lock_and_its_command_survive_a_hangup_under_nohup(run: Run, cluster: Any) -> None:
    use_real_state(cluster)
    old_handler = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        done = run("lock", "jobs", "--", "sh", "-c", "kill -HUP $PPID $$; exit 7")
    finally:
        signal.signal(signal.SIGHUP, old_handler)
    assert done.exit_code == 7


def test_a_lock_without_a_command_is_held_until_ctrl_c(cluster: Any) -> None:
    use_real_state(cluster)
    with running(cluster, "lock", "jobs") as process:
        key, token = line_of(process).split(b"\t")
        assert cluster.data[key][2] == int(token)
        process.send_signal(signal.SIGINT)
        assert errors_of(process) == b""
    assert (process.returncode, cluster.data) == (0, {})


@pytest.mark.parametrize("arguments", [("lock", "jobs"), ("elect", "chief", "host-a")])
def test_ctrl_c_right_after_the_first_output_line_ends_lock_and_elect_cleanly(
    run: Run, cluster: Any, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...]
) -> None:
    use_real_state(cluster)

    def interrupt(line: bytes) -> None:
        assert line.split(b"\t")[0] in cluster.data
        raise KeyboardInterrupt

    monkeypatch.setattr(lock, "write_line_now", interrupt)
    done = run(*arguments)
    assert (done.exit_code, done.stderr, cluster.data) == (0, "", {})


def test_lock_forwards_signals_to_its_command(cluster: Any) -> None:
    use_real_state(cluster)
    script = "trap 'exit 5' TERM; echo ready; while :; do sleep 0.01; done"
    with running(cluster, "lock", "jobs", "--", "sh", "-c", script) as process:
        assert line_of(process) == b"ready"
        process.send_signal(signal.SIGTERM)
    assert (process.returncode, cluster.data) == (5, {})


def test_the_command_under_a_lock_inherits_the_umask_of_the_caller(cluster: Any) -> None:
    use_real_state(cluster)
    with running(cluster, "lock", "jobs", "--", "sh", "-c", "umask", umask=0o027) as process:
        assert line_of(process) == b"0027"


def test_lock_forwards_a_signal_that_arrives_during_the_start_of_its_command(
    run: Run, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_real_state(cluster)

    class Early(subprocess.Popen[bytes]):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options)
            signal.raise_signal(signal.SIGTERM)  # the caller does not have this object yet

    monkeypatch.setattr(subprocess, "Popen", Early)
    assert run("lock", "jobs", "--", "sleep", "60").exit_code == 128 + signal.SIGTERM
    assert cluster.data == {}


def test_elect_ends_when_its_key_is_deleted(run: Run, cluster: Any) -> None:
    use_real_state(cluster)
    with running(cluster, "elect", "chief", "host-a", "--ttl", "4") as process:
        run("del", line_of(process).decode().split()[0])
        assert b"was deleted" in errors_of(process)
    assert process.returncode == 1


def test_elect_leads_until_ctrl_c_and_listeners_see_the_leader(cluster: Any) -> None:
    use_real_state(cluster)
    node = cluster.leader
    with running(cluster, "elect", "chief", "host-a") as process:
        key, _ = line_of(process).split(b"\t")
        with running(cluster, "elect", "--listen", "chief") as spectator:
            assert line_of(spectator) == key + b"\thost-a"
            node.wait_for(lambda: len(watches(node)) == 1)
            spectator.send_signal(signal.SIGINT)
            assert errors_of(spectator) == b""
        process.send_signal(signal.SIGINT)
        assert errors_of(process) == b""
    assert (process.returncode, spectator.returncode, cluster.data) == (0, 0, {})


def test_the_command_inherits_the_descriptors_of_the_caller(cluster: Any) -> None:
    use_real_state(cluster)
    with open(__file__, "rb") as file:
        command = ("lock", "jobs", "--", "head", "-c", "3", f"/dev/fd/{file.fileno()}")
        with running(cluster, *command, pass_fds=[file.fileno()]) as process:
            assert line_of(process) == b'"""'


@pytest.mark.parametrize(
    ("words", "code"),
    [
        ("jobs true -h db", 2),
        ("jobs true --namespace prod", 2),
        ("jobs --ttl 5 true word", 0),
        ("jobs --ttl 5 -- true -h -- db", 0),
    ],
)
def test_lock_takes_no_options_out_of_its_command(cluster: Any, words: str, code: int) -> None:
    use_real_state(cluster)
    with running(cluster, "lock", *words.split()) as process:
        assert (b"-- before COMMAND" in errors_of(process)) == bool(code)
    assert process.returncode == code
