"""Programs, commands and nodes of different releases share a folder."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import chdir, contextmanager, suppress

import pytest
from msgspec.structs import replace

import metastore
from integration.support.opened_folders import (
    Programs,
    control_line,
    free_address,
    messages_of,
    next_release,
    node_of,
)
from metastore.cli.stop import stop_node
from metastore.embedded import control_socket, files, messages
from metastore.testing.waiting import eventually
from metastore.transport.encryption.secret import create_secret_file

LATER_MESSAGE = control_line("ready", protocol=messages.CONTROL_PROTOCOL_VERSION + 1)


@pytest.mark.parametrize("name", [files.LAST_START, files.REFUSAL])
def test_a_file_of_a_later_format_is_reported_and_left_alone(programs: Programs, name: str) -> None:
    programs.open().close()
    stop_node(programs.folder)
    content = json.dumps({"format": files.FOLDER_FORMAT_VERSION + 1, "settings": []})
    (programs.folder / name).write_text(content)
    with pytest.raises(metastore.NodeStopped, match="written by a later release") as raised:
        programs.open()
    assert "corrupt" not in str(raised.value)
    assert (programs.folder / name).read_text() == content


def test_unknown_fields_and_settings_do_not_prevent_a_start(programs: Programs) -> None:
    programs.open().close()
    stop_node(programs.folder)
    stored = files.read_json(programs.folder / files.LAST_START, dict)
    stored["settings"]["later_setting"] = "1"
    files.write_json(programs.folder, files.LAST_START, stored | {"later_field": 1})
    assert programs.open().put("key", "value")
    assert "does not have: later_setting" in (programs.folder / files.LOG).read_text()


def test_a_node_ignores_unknown_kinds_and_reports_a_later_protocol(programs: Programs) -> None:
    programs.open()
    node, connection = node_of(programs.folder), control_socket.connect_or_none(programs.folder)
    assert connection is not None
    with connection:
        connection.settimeout(30)
        connection.sendall(control_line("later kind"))
        start = {"settings": {}, "version": "", "known": {}, "later_field": 1}
        connection.sendall(control_line("attach", start=start))
        assert isinstance(next(messages_of(connection)), messages.Ready)
        control_socket.send(
            connection, messages.Stop(protocol=messages.CONTROL_PROTOCOL_VERSION + 1)
        )
        (failure,) = messages_of(connection)
    assert "later release" in failure.text
    assert programs.open().put("key", "value")
    assert node_of(programs.folder) == node


@contextmanager
def node_that_replies(
    programs: Programs, reply: bytes, last_message: bytes = b""
) -> Iterator[None]:
    """Answers one control connection, in place of the node of another release. Sends
    `last_message` at the end of the block."""
    has_ended = threading.Event()

    def serve() -> None:
        with listener.accept()[0] as connection, connection.makefile("rb") as lines:
            lines.readline()
            listener.close()
            connection.sendall(reply)
            if last_message and has_ended.wait(60):
                connection.sendall(last_message)

    programs.folder.mkdir(0o700)
    with chdir(programs.folder):
        listener = socket.create_server(files.SOCKET, family=socket.AF_UNIX)
    with listener:
        threading.Thread(target=serve, daemon=True).start()
        yield
        has_ended.set()


def test_a_program_reports_a_node_with_a_later_protocol(programs: Programs) -> None:
    with (
        node_that_replies(programs, LATER_MESSAGE),
        pytest.raises(metastore.NodeStopped, match="later release"),
    ):
        programs.open()


def test_stop_reports_a_node_with_a_later_protocol(programs: Programs) -> None:
    with (
        node_that_replies(programs, LATER_MESSAGE),
        pytest.raises(metastore.NodeStopped, match="later release"),
    ):
        stop_node(programs.folder)


def test_a_program_ignores_unknown_kinds_of_messages(programs: Programs) -> None:
    reply = control_line("failed", error="LaterError", text="the cause") + control_line("later")
    with (
        node_that_replies(programs, reply),
        pytest.raises(metastore.NodeStopped, match="the cause"),
    ):
        programs.open()


def test_a_program_starts_its_own_node_if_an_older_one_has_failed(programs: Programs) -> None:
    reply = messages.encode(messages.Failed("unreadable", start=messages.Start({}, "0.0.1", {})))
    with node_that_replies(programs, reply):
        assert programs.open().put("key", "value")


def test_calls_name_a_failure_while_the_restarted_node_has_no_leader(programs: Programs) -> None:
    create_secret_file(secret := programs.root / "secret")
    members = [free_address() for _ in range(3)]  # the others never start
    settings = {"members": ",".join(members), "address": members[0], "secret_file": str(secret)}
    ready = control_line("ready", address="", secret_file="", settings=settings, release={})
    failed = control_line("failed", error="NodeStopped", text="an entry is unreadable")
    with node_that_replies(programs, ready, failed):
        store = programs.open()

    def is_restarted() -> bool:
        with suppress(metastore.Unavailable):
            return bool(store.admin.known_nodes(timeout_s=1))
        return False

    eventually("the client has reached the restarted node", is_restarted)
    with pytest.raises(metastore.Unavailable, match="an entry is unreadable"):
        store.get("key", timeout_s=0.5)


def test_an_installation_that_was_downgraded_in_place_reports_a_later_program(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    encode, later = messages.encode, messages.CONTROL_PROTOCOL_VERSION + 1
    monkeypatch.setattr(messages, "encode", lambda one: encode(replace(one, protocol=later)))
    with pytest.raises(metastore.NodeStopped, match="later release"):
        programs.open()


USE_NEW_OPERATION = """
import metastore
metastore.open("data", timeout_s=60).batch([metastore.ops.hit("limits/", "a", window_s=9)])
"""


def test_a_rollback_after_a_new_operation_is_reported_before_and_after_the_next_restart(
    programs: Programs, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, upgraded = programs.open(), next_release(programs.root / "next")
    old.put("key", "value")
    assert programs.start(USE_NEW_OPERATION, upgraded).wait() == 0

    doubt = "may not be able to restart this store"
    node = node_of(programs.folder)
    programs.open().close()
    assert old.get("key").text == "value"
    assert caplog.text.count(doubt) == 1
    for name in ("status", "doctor"):
        done = programs.command(name)
        assert (done.returncode, doubt in done.stdout, done.stderr) == (1, True, "")
    with monkeypatch.context() as changed:
        changed.setenv("METASTORE_LOG_FORMAT", "json")
        with pytest.raises(metastore.NodeStopped, match=doubt):
            programs.open()
    assert node_of(programs.folder) == node

    stop_node(programs.folder)
    cause = "written by a later release"
    eventually("the restart has failed", lambda: cause in caplog.text)
    log = programs.folder / files.LOG
    while log.read_text().count(cause) < 3:  # the node is restarted again and again
        with pytest.raises(metastore.Unavailable, match=cause) as raised:
            old.get("key", timeout_s=0.05)
        assert "no leader" not in str(raised.value)
    assert caplog.text.count(cause) == 1
    for words in (["status"], ["get", "key"]):
        done = programs.command(*words)
        assert done.returncode
        assert cause in done.stdout + done.stderr

    assert programs.start(USE_NEW_OPERATION, upgraded).wait() == 0
