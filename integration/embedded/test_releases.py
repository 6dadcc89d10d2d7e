"""Programs, commands and nodes of different releases share a folder."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import chdir, contextmanager

import pytest

import metastore
from integration.support.opened_folders import Programs, node_of
from metastore.cli.folder import stop_node
from metastore.embedded import files

LATER_MESSAGE = files.encode("ready", protocol=files.CONTROL_PROTOCOL_VERSION + 1)


@pytest.mark.parametrize("name", [files.LAST_START, files.REFUSAL])
def test_a_file_of_a_later_format_is_reported_and_left_alone(programs: Programs, name: str) -> None:
    programs.open().close()
    stop_node(programs.folder)
    content = json.dumps({"format": files.FOLDER_FORMAT_VERSION + 1, "settings": []})
    (programs.folder / name).write_text(content)
    with pytest.raises(metastore.NodeStopped, match="written by a later release") as raised:
        programs.open()
    assert "delete" not in str(raised.value)
    assert (programs.folder / name).read_text() == content


def test_unknown_fields_and_settings_do_not_prevent_a_start(programs: Programs) -> None:
    programs.open().close()
    stop_node(programs.folder)
    stored = files.read_json(programs.folder / files.LAST_START)
    stored["settings"]["later_setting"] = "1"
    files.write_json(programs.folder, files.LAST_START, stored | {"later_field": 1})
    assert programs.open().put("key", "value")
    assert "does not have: later_setting" in (programs.folder / files.LOG).read_text()


def test_a_node_ignores_unknown_kinds_and_reports_a_later_protocol(programs: Programs) -> None:
    programs.open()
    node, link = node_of(programs.folder), files.connect_or_none(programs.folder)
    assert link is not None
    with link:
        link.settimeout(30)
        files.send(link, "later kind")
        files.send(link, "attach", start=files.Start({}, "", {})._asdict() | {"later_field": 1})
        assert next(files.messages_of(link, "ready"))
        files.send(link, "stop", protocol=files.CONTROL_PROTOCOL_VERSION + 1)
        (failure,) = files.messages_of(link, "failed")
    assert "later release" in failure["text"]
    assert programs.open().put("key", "value")
    assert node_of(programs.folder) == node


@contextmanager
def node_that_replies(programs: Programs, reply: bytes) -> Iterator[None]:
    """Answers one control connection, in place of the node of a later release."""

    def serve() -> None:
        with listener.accept()[0] as link, link.makefile("rb") as lines:
            lines.readline()
            link.sendall(reply)

    programs.folder.mkdir(0o700)
    with chdir(programs.folder):
        listener = socket.create_server(files.SOCKET, family=socket.AF_UNIX)
    with listener:
        threading.Thread(target=serve, daemon=True).start()
        yield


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
    reply = files.encode("failed", error="LaterError", text="the cause") + files.encode("later")
    with (
        node_that_replies(programs, reply),
        pytest.raises(metastore.NodeStopped, match="the cause"),
    ):
        programs.open()


def test_an_installation_that_was_downgraded_in_place_reports_a_later_program(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    encode = files.encode
    later = {"protocol": files.CONTROL_PROTOCOL_VERSION + 1}
    monkeypatch.setattr(files, "encode", lambda kind, **fields: encode(kind, **fields | later))
    with pytest.raises(metastore.NodeStopped, match="later release"):
        programs.open()
