"""Downloading a backup: only a complete and checked backup replaces the target file."""

import hashlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq

from metastore.client.cluster.backups import BackupFacts, NotCurrent, fetch_backup
from metastore.client.connections.client_keys import CANNOT_CHECK, OTHER_KEY, ClientSecurity
from metastore.client.errors import PermissionDenied, Unavailable
from metastore.client.tests.backup_node import DATA, WAIT_S, BackupNode
from metastore.transport.addresses import address_for_client
from metastore.transport.encryption.curve_keys import Keys, new_keys
from metastore.transport.encryption.tokens import Token
from metastore.transport.limits import BACKUP_PIECE_BYTES_MAX
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import BackupRequest, ErrorCode, ReadLevel
from metastore.transport.zap import ZapHandler


@pytest.fixture
def node() -> Iterator[BackupNode]:
    with zmq.Context() as context:
        made = BackupNode(context)
        yield made
        made.close()


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "backup").write_bytes(b"the one before")
    return tmp_path / "backup"


def fetch(node: BackupNode, target: Path, **options: Any) -> BackupFacts:
    given: dict[str, Any] = {"check": lambda path: None, "silence_s": WAIT_S, "wait_s": WAIT_S}
    given |= options
    return fetch_backup(zmq.Context.instance(), node.address, target, **given)


def nothing_has_changed(target: Path) -> bool:
    return target.read_bytes() == b"the one before" and list(target.parent.iterdir()) == [target]


def test_a_backup_replaces_the_old_file_only_when_complete_and_checked(
    node: BackupNode, target: Path
) -> None:
    checked: list[tuple[str, bytes]] = []
    shown: list[tuple[int, int]] = []

    def check(path: Path) -> None:
        checked.append((target.read_bytes().decode(), path.read_bytes()))

    facts = fetch(node, target, check=check, progress=lambda *done: shown.append(done))
    assert (facts.revision, facts.snapshot_index, facts.size_bytes) == (7, 3, len(DATA))
    assert facts.sha256 == hashlib.sha256(DATA).digest()
    assert target.read_bytes() == DATA
    assert checked == [("the one before", DATA)], "the old file must remain during the check"
    assert shown[-1] == (len(DATA), len(DATA))
    assert list(target.parent.iterdir()) == [target]


def test_a_failed_backup_does_not_damage_a_concurrent_backup_to_the_same_file(
    node: BackupNode, target: Path
) -> None:
    node.data = bytes(len(DATA))

    def fetch_another(done: int, total: int) -> None:
        if 0 < done < total and node.data != DATA:
            node.data = DATA
            fetch(node, target)

    with pytest.raises(Unavailable, match="SHA-256 differs"):
        fetch(node, target, progress=fetch_another)
    assert target.read_bytes() == DATA
    assert list(target.parent.iterdir()) == [target]


def test_the_client_signals_to_the_node_that_the_download_is_complete(
    node: BackupNode, target: Path
) -> None:
    fetch(node, target)
    assert node.released.wait(WAIT_S)
    assert [piece.at for piece in node.fetches] == [
        *range(0, len(DATA), BACKUP_PIECE_BYTES_MAX),
        len(DATA),
    ]


def test_a_backup_that_fails_its_check_does_not_replace_the_old_file(
    node: BackupNode, target: Path
) -> None:
    def check(path: Path) -> None:
        raise Unavailable("not whole")

    with pytest.raises(Unavailable, match="not whole"):
        fetch(node, target, check=check)
    assert nothing_has_changed(target)


def refusing(code: str) -> Any:
    return lambda request: envelope.Error(request.request_id, code, "refused").encode()


@pytest.mark.parametrize(
    ("fault", "options", "words"),
    [
        ({"data": DATA[:-1] + b"?"}, {}, "SHA-256 differs"),
        ({"data": DATA[:-10]}, {}, "wrong size"),
        ({"on_fetch": refusing("invalid")}, {}, "refused"),
        ({"on_fetch": lambda _: None}, {"silence_s": 0.1}, "not responding"),
        ({"address": "tcp://127.0.0.1:9"}, {"silence_s": 0.1}, "127.0.0.1:8"),
        ({"on_backup": lambda _: None}, {"wait_s": 0.1}, "did not create the backup"),
        ({"on_question": refusing("unavailable")}, {"wait_s": 0.1}, "refused"),
        ({"on_backup": refusing("permission_denied")}, {}, "PermissionDenied"),
    ],
)
def test_a_failed_download_names_its_cause_and_leaves_the_old_file(
    node: BackupNode, target: Path, fault: Any, options: Any, words: str
) -> None:
    vars(node).update(fault)
    with pytest.raises((Unavailable, PermissionDenied)) as failed:
        fetch(node, target, is_current="on_question" in fault, **options)
    assert words in repr(failed.value)
    assert nothing_has_changed(target)


def test_a_current_backup_waits_until_the_node_has_caught_up(
    node: BackupNode, target: Path
) -> None:
    backups_at_question: list[int] = []

    def refuse_once(request: envelope.Request) -> bytes:
        backups_at_question.append(node.backups_count)
        if len(backups_at_question) == 1:
            return refusing("unavailable")(request)
        return node.answer_question(request)

    node.on_question = refuse_once
    assert fetch(node, target, is_current=True).revision == 7
    assert backups_at_question == [0, 0]
    assert node.backups_count == 1
    assert {question.read_level for question in node.questions} == {ReadLevel.LINEARIZABLE}


def test_a_current_backup_is_refused_if_a_restart_has_set_the_node_back(
    node: BackupNode, target: Path
) -> None:
    node.on_question = lambda request: envelope.Results(request.request_id, 1, 4, b"").encode()
    with pytest.raises(NotCurrent, match="restarted"):
        fetch(node, target, is_current=True)
    assert nothing_has_changed(target)
    assert node.released.wait(WAIT_S)


def test_a_backup_that_may_be_outdated_works_without_a_majority(
    node: BackupNode, target: Path
) -> None:
    node.on_question = refusing("unavailable")
    assert fetch(node, target).revision == 7
    assert not node.questions


def test_a_backup_request_is_repeated_if_the_node_is_busy_with_other_backups(
    node: BackupNode, target: Path
) -> None:
    def refuse_once(request: BackupRequest) -> bytes:
        node.on_backup = node.make
        text = "2 backups of this node are in progress"
        return envelope.Error(request.request_id, ErrorCode.UNAVAILABLE, text).encode()

    node.on_backup = refuse_once
    assert fetch(node, target).revision == 7


def test_the_backup_is_synced_before_the_rename_and_its_directory_afterwards(
    node: BackupNode, target: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[tuple[str, bytes]] = []

    def fsync(descriptor: int) -> None:
        paths = (target.parent, *target.parent.iterdir())
        (path,) = (path for path in paths if os.path.samestat(path.stat(), os.fstat(descriptor)))
        synced.append((path.suffix or path.name, target.read_bytes()[:14]))

    monkeypatch.setattr(os, "fsync", fsync)
    fetch(node, target)
    assert synced == [
        (".unfinished", b"the one before"),
        (target.parent.name, DATA[:14]),
    ]


SERVER, OURS = new_keys(), new_keys()


@pytest.fixture
def keyed() -> Iterator[BackupNode]:
    """A node that accepts only the client key OURS."""
    with zmq.Context() as context:
        allow = {OURS.public: ""}
        zap = ZapHandler(context, lambda domain, key: allow.get(key, "nobody"), print)
        made = BackupNode(context, SERVER)
        yield made
        made.close()
        zap.close()


def test_a_backup_client_tries_both_keys_of_a_rotation(keyed: BackupNode, target: Path) -> None:
    security = ClientSecurity(Token(OURS, (SERVER.public, new_keys().public)))
    assert fetch(keyed, target, security=security).revision == 7
    assert target.read_bytes() == DATA


@pytest.mark.parametrize(
    ("ours", "server_key", "reason"),
    [(new_keys(), SERVER, CANNOT_CHECK), (OURS, new_keys(), OTHER_KEY)],
)
def test_a_backup_with_a_wrong_key_fails_with_the_reason(
    keyed: BackupNode, target: Path, ours: Keys, server_key: Keys, reason: str
) -> None:
    with pytest.raises(Unavailable) as refused:
        fetch(keyed, target, security=ClientSecurity(Token(ours, (server_key.public,))))
    assert str(refused.value) == f"{address_for_client(keyed.address)}: {reason}"
    assert nothing_has_changed(target)
