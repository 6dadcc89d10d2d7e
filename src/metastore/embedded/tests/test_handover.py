"""Both ends of the connection that tells a successor when the old node has exited."""

import selectors
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from metastore.embedded import control, launcher
from metastore.embedded.messages import Start
from metastore.embedded.node_machine import NodeStateMachine, State


def test_a_successor_starts_only_after_the_connection_to_the_old_node_has_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(launcher, "_enter", Mock())
    monkeypatch.setattr(launcher.NodeProcess, "_run_node", Mock(side_effect=SystemExit))
    unread = iter([b"a message", b""])
    process = launcher.NodeProcess(Path(), Mock(start=Start({}, "1", {})))
    process._machine.state = State.AWAITING_PREDECESSOR
    process._predecessor = connection = MagicMock()
    connection.__enter__.return_value.recv.side_effect = unread
    with pytest.raises(SystemExit):
        process.run()
    assert list(unread) == []


def test_a_node_keeps_the_connection_of_its_successor_open(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node sees the end of a process when its successor forks into the background."""
    monkeypatch.setattr(control, "FolderUpkeep", Mock())
    monkeypatch.setattr(selectors, "DefaultSelector", Mock())
    machine = NodeStateMachine(Start({}, "1", {}), "1", replaces=False)
    machine.state = State.SERVING
    successor, other = Mock(), Mock()
    machine.on_stop(successor)
    node = control.Control(Path(), machine, -1, Mock(), Mock(), Mock(), Mock())
    for connection in (successor, other):
        process = control.AttachedProcess(connection, Mock(read_or_none=lambda: None), 0, None)
        node._processes.add(process)
        node._on_death(process)
    other.close.assert_called_once()
    successor.close.assert_not_called()
