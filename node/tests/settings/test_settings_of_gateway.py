"""Settings of the etcd gateway: URLs, settings that depend on each other, and the command line."""

import sys
from dataclasses import fields, replace
from pathlib import Path

import pytest

from metastore.gateway.process import main
from metastore.gateway.settings import GatewaySettings, settings_of
from metastore.node import etcd_gateway
from metastore.node.etcd_gateway import check_installed, command_of, environment_of
from metastore.node.settings.gateway import EtcdSettings
from metastore.node.settings.schema import NodeSettingsInvalid, Settings
from metastore.node.settings.sources import load

REQUIRED = ["--node-id", "1", "--data-dir", "data"]
LOCAL = "http://127.0.0.1:2379"
TLS = ["--etcd-cert-file", "cert.pem", "--etcd-key-file", "key.pem"]


def flags(*more: str) -> Settings:
    return load([*REQUIRED, *more], {})


@pytest.mark.parametrize(
    ("given", "urls"),
    [
        (["--etcd", LOCAL], (LOCAL,)),
        (["--etcd", "127.0.0.1:2379"], (LOCAL,)),
        (["--etcd", LOCAL + "/"], (LOCAL,)),
        (["--etcd", f"{LOCAL},http://[::1]:1"], (LOCAL, "http://[::1]:1")),
        (["--etcd", LOCAL, "--etcd", "localhost:1"], (LOCAL, "http://localhost:1")),
        (["--etcd", "http://0.0.0.0:1", "--insecure"], ("http://0.0.0.0:1",)),
        (["--etcd", "https://0.0.0.0:1", "--secret-file", "s", *TLS], ("https://0.0.0.0:1",)),
        (["--etcd", "https://a:1", "--etcd-insecure-anonymous", *TLS], ("https://a:1",)),
        (["--etcd", "https://a:1", "--etcd-trusted-ca-file", "ca", *TLS], ("https://a:1",)),
    ],
)
def test_gateway_urls_can_be_separated_by_commas_repeated_or_without_http(
    given: list[str], urls: tuple[str, ...]
) -> None:
    assert flags(*given).etcd == urls


def test_a_unix_socket_is_advertised_by_default_only_if_there_is_no_other_url() -> None:
    alone = flags("--etcd", "unix://localhost:2379")
    assert alone.etcd == alone.etcd_advertise == ("unix://localhost:2379",)
    assert flags("--etcd", f"unix:///run/e.sock,{LOCAL}").etcd_advertise == (LOCAL,)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (["--etcd", "unixs:///run/e.sock"], "etcd_cert_file and etcd_key_file"),
        (["--metrics", "unix:///run/e.sock"], "http://HOST:PORT"),
        (["--etcd", "2379"], "URLs like http://HOST:PORT"),
        (["--etcd", "ftp://127.0.0.1:1"], "URLs like http://HOST:PORT"),
        (["--etcd", "http://127.0.0.1"], "URLs like http://HOST:PORT"),
        (["--etcd", "http://10.0.0.1:1"], "insecure_plaintext = true"),
        (["--etcd", "http://10.0.0.1:1", "--secret-file", "s"], "insecure_plaintext = true"),
        (["--etcd", "https://0.0.0.0:1", *TLS], "etcd_insecure_anonymous = true"),
        (["--etcd", f"{LOCAL},HTTPS://[::]:1", *TLS], "etcd_insecure_anonymous = true"),
        (["--etcd", "https://127.0.0.1:1"], "etcd_cert_file and etcd_key_file"),
        (["--metrics", "https://127.0.0.1:1", *TLS], "metrics_cert_file and metrics_key_file"),
        (["--etcd", LOCAL, "--etcd-client-cert-auth"], "false without etcd_trusted_ca_file"),
    ],
)
def test_urls_without_their_certificate_and_other_wrong_combinations_are_refused(
    given: list[str], message: str
) -> None:
    with pytest.raises(NodeSettingsInvalid, match=message):
        flags(*given)


def test_the_settings_of_the_gateway_are_passed_as_command_line_options() -> None:
    settings = flags(
        *("--etcd", "https://127.0.0.1:1", "--etcd-metrics", "http://127.0.0.1:2", *TLS),
        *("--etcd-trusted-ca-file", "ca.pem", "--etcd-client-cert-auth", "--log-level", "debug"),
    )
    command = command_of(settings, [f"tcp://[::]:{port}" for port in (5, 6, 7, 8)])
    assert command[:4] == [sys.executable, "-P", "-m", "metastore.gateway"]
    received = settings_of(main.make_context("gateway", list(command[4:])).params)
    for field in fields(EtcdSettings):
        assert getattr(received, field.name) == getattr(settings, field.name)
    assert (received.node, received.log_level) == ("127.0.0.1:5", "debug")
    assert received.until_stdin_ends
    assert not received.insecure


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("--listen=http://10.0.0.1:1", "pass --insecure"),
        ("--listen=https://a:1 --cert-file=c --key-file=k", "or --insecure-anonymous"),
        ("--listen-metrics=https://127.0.0.1:1", "requires --cert-file"),
        ("--client-cert-auth", "requires --trusted-ca-file"),
        ("--bcrypt-cost=99", "--bcrypt-cost: expected"),
    ],
)
def test_a_separate_gateway_refuses_invalid_options(
    given: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    # If the options are accepted, the invalid token type ends the gateway before it waits.
    arguments = ["--node", "a", "--auth-token", "unknown", *given.split()]
    assert main(arguments, standalone_mode=False) == 2
    assert message in capsys.readouterr().err


def test_a_gateway_that_is_not_installed_prevents_the_start_with_install_instructions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(etcd_gateway, "NEEDED_PACKAGES", ("no_such_package.inner",))
    check_installed(flags())
    with pytest.raises(NodeSettingsInvalid) as refused:
        check_installed(flags("--etcd", LOCAL))
    assert str(refused.value) == (
        "etcd requires the no_such_package.inner package: run pip install 'metastore-raft[etcd]', "
        "or "
        "pip install '.[etcd]' in a checkout"
    )


def test_the_key_files_of_tokens_get_absolute_paths() -> None:
    settings = flags("--etcd-auth-token", "jwt,pub-key=a.pem,priv-key=/b.pem,ttl=1m")
    assert settings.etcd_auth_token == f"jwt,pub-key={Path.cwd()}/a.pem,priv-key=/b.pem,ttl=1m"


def test_the_settings_of_the_gateway_can_be_in_a_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f'etcd = ["{LOCAL}"]\netcd_auth_token = "simple"\n')
    assert flags("--config", str(file)).etcd == (LOCAL,)


def test_metrics_over_http_need_no_insecure_setting() -> None:
    url = "http://0.0.0.0:1"
    settings = flags("--etcd", LOCAL, "--etcd-metrics", url, "--metrics", url)
    assert settings.metrics == settings.etcd_metrics == (url,)
    GatewaySettings(node="a", etcd_metrics=(url,))


def test_a_variable_cannot_open_the_gateway_without_the_knowledge_of_its_node(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    variable = "METASTORE_GATEWAY_INSECURE_ANONYMOUS"
    monkeypatch.setenv(variable, "true")
    assert not environment_of(replace(flags(), data_dir=tmp_path))[variable]
