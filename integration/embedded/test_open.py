"""`metastore.open`: the processes of one machine share a node, which comes and goes with them."""

import asyncio
import gc
import os
import shutil
import signal
import socket
import stat
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psutil
import pytest

import metastore
from integration.support.opened_folders import (
    Programs,
    free_address,
    next_line,
    node_of,
    nodes_below,
    other_release,
)
from metastore.base import file_locks
from metastore.cli.stop import stop_node
from metastore.embedded import (
    attachment,
    control_socket,
    files,
    messages,
    spawning,
    upkeep,
)
from metastore.testing.waiting import eventually

AT_ONCE = """
    import os, pathlib, traceback, metastore
    from metastore.embedded.control_socket import connect_or_none
    from metastore.base.system import peer_process_id
    metastore.open
    for number in range({rounds}):
        (go, say_go), (results, report), (end, say_end) = os.pipe(), os.pipe(), os.pipe()
        for _ in range(32):
            if not os.fork():
                try:
                    os.close(say_go), os.close(say_end), os.read(go, 1)
                    store = metastore.open(f"data-{{number}}", timeout_s=60)
                    node = peer_process_id(connect_or_none(pathlib.Path(f"data-{{number}}")))
                    os.write(report, b"%d:%d " % (node, store.counter("n").add()))
                    # Without users, the node would stop before a slow process has opened it.
                    os.close(report), os.read(end, 1)
                except BaseException:
                    traceback.print_exc()
                finally:
                    os._exit(0)
        os.close(say_go), os.close(report), os.close(go)
        with open(results) as lines:
            print(lines.read())
        os.close(say_end), os.close(end)
        for _ in range(32):
            os.wait()
"""


# A round starts 33 processes, which takes several seconds on a busy machine. A hundred rounds
# keep the processors so busy that other tests would time out.
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "rounds", [1, pytest.param(100, marks=[pytest.mark.long, pytest.mark.alone])]
)
@pytest.mark.smoke
def test_32_processes_at_once_get_one_node(programs: Programs, rounds: int) -> None:
    program = programs.start(AT_ONCE.format(rounds=rounds))
    for _ in range(rounds):
        pairs = [word.split(":") for word in next_line(program).split()]
        assert len({node for node, _ in pairs}) == 1
        assert sorted(int(count) for _, count in pairs) == list(range(1, 33))
    assert program.wait() == 0


@pytest.mark.rocksdb
def test_the_data_outlive_the_node(programs: Programs) -> None:
    with programs.open(engine="rocksdb") as store:
        store.put("key", "value")
    stop_node(programs.folder)
    assert programs.open().get("key").text == "value"


@pytest.mark.smoke
def test_a_killed_node_is_started_again_and_locks_stay_held(programs: Programs) -> None:
    store = programs.open()
    with store.lock("job", ttl_s=60) as lock:
        node_of(programs.folder).kill()
        assert store.counter("n").add() == 1
        lock.check()
        assert not programs.open().lock("job").acquire(timeout_s=0)


def test_a_thread_that_waits_for_its_lock_through_another_client_is_warned(
    programs: Programs, caplog: pytest.LogCaptureFixture
) -> None:
    with metastore.open(programs.folder) as one, metastore.open(programs.folder) as two:
        with one.lock("jobs"), pytest.raises(metastore.TimedOut), two.lock("jobs", timeout_s=3):
            pass
        assert "possible deadlock" in caplog.text


def test_the_node_depends_on_neither_the_session_nor_the_directory_of_its_program(
    programs: Programs,
) -> None:
    program = programs.start("""
        import os, metastore
        store = metastore.open("data", timeout_s=10)
        os.mkdir("release"), os.chdir("release"), os.rmdir("../release")
        print(), input()
        store.put("key", "value")
        print("written")
    """)
    next_line(program)
    assert not psutil.Process(program.pid).children()
    assert os.getsid(node_of(programs.folder).pid) != os.getsid(program.pid), (
        "the node needs its own session, so that Ctrl-C does not reach it"
    )
    node_of(programs.folder).kill()
    assert program.communicate("\n")[0] == "written\n"


def test_a_message_to_a_dead_node_does_not_end_a_program_that_allows_sigpipe(
    programs: Programs,
) -> None:
    program = programs.start("""
        import signal, socket
        from metastore.embedded import control_socket, messages
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        connection, node = socket.socketpair()
        node.close()
        control_socket.send(connection, messages.Leases([]))
    """)
    assert program.wait() == 0


def test_a_node_that_hangs_does_not_block_new_leases(programs: Programs) -> None:
    renewer = programs.open()._renewer
    lease = renewer.shared_lease(10)
    node = node_of(programs.folder)
    with ThreadPoolExecutor(1) as pool:
        node.suspend()
        try:
            announce = renewer.environment.end_with_process
            pool.submit(lambda: [announce(lease) for _ in range(10_000)]).result(10)
        finally:
            node.resume()


@pytest.mark.smoke
def test_a_new_folder_is_private_and_its_node_has_no_port_and_no_secret(programs: Programs) -> None:
    store = programs.open()
    store.put("key", "value")
    assert repr(store) == f"<Client of {programs.folder}>"
    assert not node_of(programs.folder).net_connections("inet")
    assert not (programs.folder / files.SECRET).exists()
    for path in (programs.folder, *programs.folder.rglob("*")):
        assert not path.stat().st_mode & 0o077, path


def test_the_port_of_a_folder_serves_nobody_without_the_secret(programs: Programs) -> None:
    programs.open(address=(address := free_address())).put("key", "value")
    with metastore.Client(address, timeout_s=0.5) as stranger, pytest.raises(metastore.Unavailable):
        stranger.get("key")
    assert programs.open(address="").get("key").text == "value"
    assert not node_of(programs.folder).net_connections("inet")


@pytest.mark.parametrize("patch", ["pass", "from gevent import monkey; monkey.patch_all()"])
def test_messages_can_be_larger_than_the_buffer_of_the_socket(
    programs: Programs, patch: str
) -> None:
    program = programs.start(f"""
        {patch}
        import metastore
        from concurrent.futures import ThreadPoolExecutor
        store = metastore.open("data", timeout_s=30)
        def exchange(number):
            store.put(f"key/{{number}}", value := bytes([number]) * 1_400_000)
            return store.get(f"key/{{number}}").value == value
        print(all(ThreadPoolExecutor(8).map(exchange, range(8))))
    """)
    assert next_line(program) == "True"


def test_an_interrupted_open_leaves_the_starting_node_running(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(spawning.Launcher, "_wait_for_exit", interrupt)
    with pytest.raises(KeyboardInterrupt):
        programs.open()
    eventually("the node has started", (programs.folder / files.LAST_START).exists)


def test_a_lock_without_a_node_is_not_broken(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attachment, "START_S_MAX", 0.2)
    programs.folder.mkdir()
    lock = os.open(programs.folder, os.O_RDONLY)
    try:
        file_locks.lock(lock)
        with pytest.raises(metastore.NodeStopped, match=r"has locked.*network file system"):
            programs.open()
    finally:
        os.close(lock)
    assert not os.listdir(programs.folder)


@pytest.mark.parametrize(
    ("event", "cause"),
    [("fcntl.flock", "does not support locks"), ("socket.bind", "Unix socket")],
)
def test_a_file_system_without_locks_or_sockets_is_named(
    programs: Programs, monkeypatch: pytest.MonkeyPatch, event: str, cause: str
) -> None:
    (programs.root / "sitecustomize.py").write_text(
        "import errno, sys\n"
        "def refuse(event, _):\n"
        f"    if event == {event!r}: raise OSError(errno.ENOTSUP, 'not supported')\n"
        "sys.addaudithook(refuse)"
    )
    monkeypatch.syspath_prepend(programs.root)
    with pytest.raises(metastore.NodeStopped, match=f"file system .*{cause}.*local disk"):
        programs.open()


@pytest.mark.smoke
@pytest.mark.parametrize("name", [files.LAST_START, files.SECRET])
def test_a_temporary_file_of_the_first_start_is_not_foreign(programs: Programs, name: str) -> None:
    programs.folder.mkdir()
    left_over = programs.folder / f"{name}.0123abcd.unfinished"
    left_over.touch()
    programs.open(address=free_address()).put("key", "value")
    assert not left_over.exists()


def test_a_folder_with_other_files_stays_as_it_is(programs: Programs) -> None:
    programs.folder.mkdir()
    programs.folder.chmod(0o755)
    (programs.folder / "orders.csv").touch()
    with pytest.raises(metastore.SettingsInvalid, match=r"such as 'orders\.csv'"):
        programs.open()
    assert os.listdir(programs.folder) == ["orders.csv"]
    assert stat.S_IMODE(programs.folder.stat().st_mode) == 0o755


@pytest.mark.parametrize(
    "folder",
    [
        "",
        17,
        "metastore://t@host",
        "metastore://data",
        "metastore://",
        "db:7001",
        ":memory:",
        os.devnull,
    ],
)
def test_something_that_is_no_folder_is_refused(folder: str) -> None:
    with pytest.raises(metastore.SettingsInvalid, match="folder"):
        metastore.open(folder)


def test_the_error_for_the_path_of_a_file_says_that_it_is_a_file(programs: Programs) -> None:
    programs.folder.touch()
    with pytest.raises(metastore.SettingsInvalid, match="is a file"):
        programs.open()


def test_the_path_may_be_longer_than_that_of_a_socket(programs: Programs) -> None:
    store = programs.open("a" * 90 + "/" + "b" * 90)
    assert store.put("key", "value")
    assert store.admin.status()[1].state == "leader"


def test_calls_raise_the_cause_while_the_node_cannot_run_and_work_again_afterwards(
    programs: Programs,
) -> None:
    store = programs.open()
    store.put("key", "value")
    identity = programs.folder / files.DATA / "identity"
    content = identity.read_bytes()
    identity.write_text("damaged")
    node_of(programs.folder).kill()

    def names_the_cause() -> bool:
        with pytest.raises(metastore.Unavailable) as raised:
            store.get("key", timeout_s=0.6)
        return "identity" in str(raised.value)

    eventually("a call names the cause", names_the_cause)
    identity.write_bytes(content)
    assert store.get("key").text == "value"


def test_a_deleted_folder_is_not_mixed_with_its_successor(programs: Programs) -> None:
    with programs.open() as old:
        old.put("key", "old")
    shutil.rmtree(programs.folder)
    store = programs.open()
    node_of(programs.folder)
    assert store.get("key") is None


def test_wrong_settings_do_not_stop_the_node(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs.open()
    node = node_of(programs.folder)
    monkeypatch.setenv("METASTORE_QUOTA_BYTES", "much")
    with pytest.raises(metastore.SettingsInvalid, match="quota_bytes = 'much'"):
        programs.open()
    assert node_of(programs.folder) == node
    assert "stopping" not in (programs.folder / files.LOG).read_text()


def test_a_start_that_fails_for_one_user_does_not_fail_a_user_with_other_settings(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = programs.root / "settings.toml"
    os.mkfifo(config)  # the node waits for this file
    programs.folder.mkdir()
    other = messages.Start({"config": str(config)}, metastore.__version__, {})
    spawning.Launcher(programs.folder, attachment.START_S_MAX).run(other)
    send = control_socket.send

    def send_and_let_the_start_fail(*arguments: Any) -> None:
        send(*arguments)
        monkeypatch.setattr(control_socket, "send", send)
        config.write_text("no TOML")

    monkeypatch.setattr(control_socket, "send", send_and_let_the_start_fail)
    assert programs.open().put("key", "value")
    assert "valid TOML" in (programs.folder / files.LOG).read_text()


def test_new_settings_take_over_and_are_remembered(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = programs.open()
    with monkeypatch.context() as changed:
        changed.setenv("METASTORE_LOG_FORMAT", "json")
        programs.open()
    node_of(programs.folder).kill()
    old.put("key", "value")
    assert (programs.folder / files.LOG).read_text().splitlines()[-1].startswith("{")


def test_an_edit_of_the_settings_file_applies_unless_the_node_cannot_run_with_it(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = programs.root / "settings.toml"
    monkeypatch.setenv("METASTORE_CONFIG", str(config))
    config.write_text('quota_bytes = "20MiB"')
    old = programs.open()
    config.write_text('quota_bytes = "30MiB"')
    programs.open()
    assert f"quota_bytes={30 << 20}" in (programs.folder / files.LOG).read_text()

    node = node_of(programs.folder)
    config.write_text("no TOML")
    with pytest.raises(metastore.SettingsInvalid, match="valid TOML"):
        programs.open()
    assert node_of(programs.folder) == node

    config.write_text('cluster_id = "other"')  # fails only after the running node has stopped
    with pytest.raises(metastore.MetastoreError, match="belongs to cluster_id"):
        programs.open()
    assert old.put("key", "value")


def test_a_newer_version_takes_over_and_old_users_continue(programs: Programs) -> None:
    old = programs.open()
    other_release(programs.root / "new:1", "99.0")  # PYTHONPATH could not carry this name

    def version() -> str:
        (status,) = old.admin.status().values()
        return status.version

    with old.lock("job") as lock:
        code = "import sys; sys.path.insert(0, 'new:1'); import metastore; metastore.open('data')"
        assert programs.start(code).wait() == 0
        eventually("the new version runs", lambda: version() == "99.0")
        lock.check()
    programs.open()
    assert version() == "99.0"


def test_a_dropped_client_no_longer_uses_the_folder(programs: Programs) -> None:
    store = metastore.open(programs.folder, timeout_s=30)
    with store.lock("job"):
        pass
    del store
    gc.collect()
    assert stop_node(programs.folder) == []


def test_the_log_is_rotated(programs: Programs) -> None:
    programs.folder.mkdir()
    (programs.folder / files.LOG).write_text("old\n" * upkeep.LOG_BYTES_MAX)
    programs.open()
    eventually("the log is short", lambda: (programs.folder / files.LOG).stat().st_size < 10_000)
    assert (programs.folder / files.OLD_LOG).read_text().count("old\n") > 1000


def test_the_url_of_a_folder_opens_the_folder(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs.open().put("a", "1")
    monkeypatch.chdir(programs.root)
    for path in (programs.folder, "./d%61ta"):
        with metastore.open(f"metastore://{path}", timeout_s=30) as store:
            assert store.get_text("a") == "1"


def test_with_a_url_nothing_is_started(programs: Programs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("METASTORE_URL", "metastore://192.0.2.1")
    assert repr(programs.open()) == "<Client of 192.0.2.1>"
    assert not programs.folder.exists()


@pytest.mark.smoke
def test_asyncio_opens_the_same_store(programs: Programs) -> None:
    async def use() -> None:
        async with metastore.aio.open(programs.folder, timeout_s=30) as store:
            await store.put("key", "value")
        store = await metastore.aio.open(programs.folder, timeout_s=30)
        node_of(programs.folder).kill()
        assert (await store.get("key")).text == "value"
        await store.close()

    asyncio.run(use())
    assert stop_node(programs.folder) == []


@pytest.mark.parametrize("patch", ["pass", "from gevent import monkey; monkey.patch_all()"])
def test_a_forked_child_starts_the_node_after_its_parent_has_gone(
    programs: Programs, patch: str
) -> None:
    program = programs.start(f"""
        {patch}
        import os, sys, metastore
        store = metastore.open("data", timeout_s=30)
        store.put("key", "value")
        if os.fork():
            os._exit(0)
        sys.stdin.readline()
        print(store.get("key").text)
    """)
    assert program.wait() == 0
    assert stop_node(programs.folder) == []
    print(file=program.stdin, flush=True)
    assert next_line(program) == "value"
    assert next_line(program) == ""


def test_ctrl_c_ends_the_wait_for_a_job_at_the_exit(programs: Programs) -> None:
    program = programs.start("""
        import signal, sys, threading, metastore
        signal.signal(signal.SIGINT, signal.default_int_handler)
        has_begun = threading.Event()
        store = metastore.open("data", timeout_s=600)
        sys.stderr = sys.stdout  # only now, because a slow start prints its progress
        store.every(0.1, lambda: (has_begun.set(), threading.Event().wait()), name="endless")
        has_begun.wait()
    """)
    assert "for runs to finish" in next_line(program)
    program.send_signal(signal.SIGINT)
    (line,) = program.communicate(timeout=20)[0].splitlines()  # no traceback
    assert line.startswith("leaving runs unfinished at shutdown: names=['endless']")


def test_a_client_that_is_closed_during_a_restart_starts_no_further_node(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier_threads = set(threading.enumerate())
    store = programs.open()
    monkeypatch.chdir(programs.folder)
    os.unlink(files.SOCKET)
    with socket.create_server(files.SOCKET, family=socket.AF_UNIX) as starting_node:
        node_of(programs.folder).kill()
        connection, _ = starting_node.accept()
    store.close()
    connection.close()
    for thread in set(threading.enumerate()) - earlier_threads:
        if thread.name == "metastore-folder":
            thread.join()
    assert nodes_below(programs.folder) == []


def test_open_ends_in_a_child_that_gevent_has_forked_during_the_call(programs: Programs) -> None:
    program = programs.start("""
        from gevent import monkey; monkey.patch_all()
        import os, gevent, metastore
        from metastore.embedded.attachment import _Driver
        parent, ask = os.getpid(), _Driver._ask
        def fork_and_ask(self, connection):  # as if another greenlet forked during this step
            if os.getpid() == parent and os.fork():
                os.wait(), os._exit(0)
            return ask(self, connection)
        _Driver._ask = fork_and_ask
        print(metastore.open("data", timeout_s=60).counter("n").add(), flush=True)
    """)
    assert next_line(program) == "1"


def test_a_fork_during_a_restart_of_the_node_does_not_block_the_parent(programs: Programs) -> None:
    program = programs.start("""
        import os, sys, threading, time, metastore
        store, has_pipes = metastore.open("data", timeout_s=30), threading.Event()
        def pause(event, _):
            if event == "subprocess.Popen":
                has_pipes.set(), time.sleep(0.5)
        sys.addaudithook(pause)
        print(), has_pipes.wait()
        if not os.fork():
            sys.stdout.close(), sys.stdin.read(), os._exit(0)
        try:
            print(store.counter("n").add())
        except metastore.Unavailable as error:
            print(error)
    """)
    next_line(program)
    node_of(programs.folder).kill()
    assert next_line(program) == "1"


def test_an_interrupted_restart_after_a_fork_leaves_one_thread(programs: Programs) -> None:
    program = programs.start("""
        import os, pathlib, threading
        from metastore.embedded.attachment import Attachment
        from metastore.testing.waiting import eventually
        os.mkdir("data", 0o700)
        attachment = Attachment(pathlib.Path("data"), {})
        if os.fork():
            os.wait(), os._exit(0)
        attachment._restart()  # an interrupt right after this call makes the next use repeat it
        machine = attachment.machine
        eventually("it is attached", lambda: not attachment.problem(), 60)
        eventually("one thread is left", lambda: threading.active_count() == 2, 10)
        print(attachment.machine is machine)
    """)
    assert next_line(program) == "True"


def test_the_wait_for_another_start_passes_on_the_error_of_a_signal_handler(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    interrupted = Mock(wraps=time, sleep=Mock(side_effect=TimeoutError))
    with (tmp_path / files.LOG).open("w") as log:
        file_locks.lock(log.fileno())
        monkeypatch.setattr(spawning, "time", interrupted)
        with pytest.raises(TimeoutError), spawning.start_lock(tmp_path):
            pass
