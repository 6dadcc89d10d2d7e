"""The endpoints of a client and their host names, its log, and the names of the package."""

import importlib.metadata
import inspect
import logging
import re
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import click
import pytest
import zmq

import metastore
from metastore import Client, InvalidRequest, aio
from metastore.cli.main import cli
from metastore.client import ops
from metastore.client.cluster.status_client import ask_statuses
from metastore.client.connections.connection import CONNECT_S_MAX
from metastore.client.core.target import (
    ENDPOINTS_VARIABLE,
    SECRET_FILE_VARIABLE,
    URL_VARIABLE,
    find_target,
)
from metastore.client.errors import Unavailable
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.encryption.tokens import Token, format_url


@pytest.mark.parametrize("client_class", [Client, aio.Client])
def test_a_client_without_endpoints_uses_the_environment_variable_or_the_default(
    client_class: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(ENDPOINTS_VARIABLE, raising=False)
    assert client_class()._discovery.given == ("tcp://127.0.0.1:7002",)
    monkeypatch.setenv(ENDPOINTS_VARIABLE, "a,tcp://b:2 [::1]")
    assert client_class()._discovery.given == ("tcp://a:7002", "tcp://b:3", "tcp://[::1]:7002")
    assert client_class("d:3, e:1+5+2+3")._discovery.given == ("tcp://d:4", "tcp://e:5")


def test_the_secret_variable_applies_only_if_the_endpoints_come_from_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(SECRET_FILE_VARIABLE, "/nowhere.key")
    assert find_target("tcp://a:1", None).security is None
    with pytest.raises(InvalidRequest, match="nowhere"):
        find_target(None, None)


def test_the_token_of_a_url_wins_over_a_secret_file(
    make_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, keys = tmp_path / "secret", new_keys()
    server = create_secret_file(path).server
    cluster = make_cluster(node_keys=[server])
    url = format_url(Token(keys, (server.public,)), [cluster.leader.address])
    monkeypatch.setenv(URL_VARIABLE, url)
    monkeypatch.setenv(SECRET_FILE_VARIABLE, str(path))
    for endpoints, secret_file in ((url, path), (url, None), (None, path), (None, None)):
        with Client(endpoints, secret_file=secret_file) as client:
            client.get("a")
    assert set(cluster.asked_keys) == {keys.public}


def test_the_client_and_the_command_use_the_same_environment_variables() -> None:
    options = [option for option in cli.params if isinstance(option, click.Option)]
    variables = {option.envvar for option in options}
    assert {ENDPOINTS_VARIABLE, SECRET_FILE_VARIABLE} <= variables


@pytest.mark.parametrize("endpoints", [5, b"tcp://a:1", [b"tcp://a:1"], ["tcp://a:1", None]])
def test_endpoints_that_are_not_text_are_refused(endpoints: Any) -> None:
    with pytest.raises(InvalidRequest, match="endpoints must be addresses such as 127"):
        Client(endpoints)


def test_the_package_exports_the_names_of_the_client_and_a_version() -> None:
    assert metastore.Client is Client
    assert metastore.__version__ == importlib.metadata.version("metastore-raft")
    assert {"Client", "__version__", *metastore.__all__} <= set(dir(metastore))
    for name in metastore.__all__:
        assert getattr(metastore, name) is not None
    with pytest.raises(AttributeError, match="Cleint"):
        metastore.Cleint  # noqa: B018


def test_type_checkers_see_the_names_that_the_package_exports() -> None:
    declared = re.findall(r"\b(\w+) as \1\b", inspect.getsource(metastore))
    assert sorted([*declared, "__version__"]) == sorted(metastore.__all__)


def test_the_public_module_exports_every_function_that_creates_an_operation() -> None:
    functions = inspect.getmembers(ops, inspect.isfunction)
    own = {name for name, one in functions if one.__module__ == ops.__name__ and name[0] != "_"}
    assert own - set(metastore.ops.__all__) == {"clearing", "lease_id_of"}


@pytest.mark.extended
def test_the_public_modules_can_be_imported_in_either_way() -> None:
    code = """
import metastore.ops
from metastore import members
from metastore.members import remove
assert metastore.ops.put and members.remove is remove and metastore.aio.Client
"""
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.extended
def test_importing_the_node_does_not_import_the_client() -> None:
    code = """
import sys
import metastore.node.process
from metastore import engines
assert metastore.__version__
sys.exit("metastore.client" in sys.modules)
"""
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_the_client_logs_a_failover(make_cluster: Any, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "metastore.client")
    cluster = make_cluster(2, leader_id=1)
    old, new = cluster[1], cluster[2]
    with Client(old.address) as client:
        client.put("a", "1")
        old.stop()
        cluster.leader_id = 2
        client.put("a", "2")
    assert [(r.levelname, r.getMessage().partition(" reason=")[0]) for r in caplog.records] == [
        ("INFO", f"leader found: node=1 endpoint={old.address}"),
        ("INFO", f"node lost: endpoint={old.address}"),
        ("INFO", f"leader found: node=2 endpoint={new.address}"),
    ]


@pytest.mark.extended
def test_a_client_prints_nothing_to_the_standard_error_without_logging_configuration(
    unused_address: str,
) -> None:
    code = f"""
from metastore import Client, Unavailable
try:
    Client({unused_address!r}, timeout_s=0.2).get("a")
except Unavailable:
    pass
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stderr == ""


def test_the_error_names_a_host_that_cannot_be_resolved(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    with (
        Client("no-such-host.invalid", timeout_s=CONNECT_S_MAX + 2) as client,
        pytest.raises(Unavailable, match=r"no-such-host\.invalid cannot be resolved: Name or"),
    ):
        client.get("a")


def test_an_unresolvable_host_does_not_prevent_the_status_of_other_nodes(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The name of a stopped container no longer exists. The other names are resolved slowly."""
    cluster = make_cluster(2)
    looked_up = threading.Event()

    def find(host: str, *_: object, **__: object) -> list[Any]:
        if host == "gone.example":
            looked_up.set()
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        looked_up.wait()
        time.sleep(0.02)
        return [(0, 0, 0, "", ("127.0.0.1", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", find)
    present = [
        node.status_address.replace("127.0.0.1", f"host-{node.node_id}.example")
        for node in cluster.nodes
    ]
    answers = ask_statuses(cluster.context, ["tcp://gone.example:7003", *present], 1.0)
    assert ["error" in answer for answer in answers.values()] == [True, False, False]


def test_the_status_of_a_node_without_a_known_address_names_the_setting() -> None:
    with zmq.Context() as context:
        answers = ask_statuses(context, [""], 5.0)
    assert answers[""]["error"]["code"] == "no_address"
    assert "`members`" in answers[""]["error"]["message"]
