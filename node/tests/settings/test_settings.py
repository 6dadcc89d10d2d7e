"""Settings from flags, the environment and a file. An error names the source, the key, the value
and the expected values."""

import re
from pathlib import Path

import pytest

from metastore.node.settings import sources
from metastore.node.settings.schema import NodeSettingsInvalid, Settings, parse_cluster_id, schema
from metastore.node.settings.sources import load, settings_page, unknown_variables
from metastore.node.settings.values import ListedMember

REQUIRED = ["--node-id", "1", "--data-dir", "data"]
MEMBERS = [f"{n}=127.0.0.1:70{n}1" for n in (1, 2, 3)]
MEMBER_FLAGS = ["--members", ",".join(MEMBERS)]


def flags(*more: str) -> Settings:
    return load([*REQUIRED, *more], {})


def toml(folder: Path, text: str) -> list[str]:
    file = folder / "node.toml"
    file.write_text(text)
    return ["--config", str(file)]


def refusal(*more: str) -> NodeSettingsInvalid:
    with pytest.raises(NodeSettingsInvalid) as caught:
        flags(*more)
    return caught.value


@pytest.mark.parametrize("name", [entry.name for entry in schema() if "bytes" in entry.name])
@pytest.mark.parametrize("text", ["1572864", "1536KiB", "1.5 MiB"])
def test_every_size_can_have_a_unit(name: str, text: str) -> None:
    assert getattr(flags(f"--{name.replace('_', '-')}", text), name) == 1536 << 10


@pytest.mark.parametrize("text", ["4MB", "MiB", "-1MiB", "1.5", "2000TiB"])
def test_the_error_for_an_invalid_size_names_the_units(text: str) -> None:
    assert "KiB, MiB, GiB or TiB" in str(refusal(f"--quota-bytes={text}"))


def test_only_the_data_directory_is_required() -> None:
    settings = load(["--data-dir", "data"], {})
    assert settings.address == settings.listen == "127.0.0.1:7001"
    assert (settings.node_id, settings.data_dir) == (1, Path.cwd() / "data")
    assert settings.sync == "always"
    assert (settings.tick_ms, settings.heartbeat_ticks, settings.election_timeout_ticks) == (
        100,
        2,
        10,
    )
    assert [member.node_id for member in settings.members] == [1]


def test_flags_override_the_environment_and_the_environment_overrides_the_file(
    tmp_path: Path,
) -> None:
    config = toml(
        tmp_path,
        'node_id = 1\ndata_dir = "x"\nheartbeat_ms = 20\nsync = "never"\nlog_level = "error"\n',
    )
    environment = {"METASTORE_SYNC": "interval", "METASTORE_LOG_LEVEL": "debug", "HOME": "/"}
    settings = load([*config, "--log-level", "warning"], environment)
    assert (settings.heartbeat_ms, settings.sync, settings.log_level) == (
        20,
        "interval",
        "warning",
    )


def test_the_file_may_be_named_by_the_environment(tmp_path: Path) -> None:
    _, file = toml(tmp_path, 'node_id = 5\ndata_dir = "x"\n')
    assert load([], {"METASTORE_CONFIG": file}).node_id == 5


def test_the_member_list_is_the_same_from_every_source(tmp_path: Path) -> None:
    by_flag = flags(*MEMBER_FLAGS).members
    by_file = load([*toml(tmp_path, f"members = {MEMBERS}\n"), *REQUIRED], {}).members
    by_environment = load(REQUIRED, {"METASTORE_MEMBERS": " ".join(MEMBERS)}).members
    assert by_flag == by_file == by_environment
    assert [str(member) for member in by_flag] == MEMBERS


def test_a_flag_without_a_value_means_true() -> None:
    assert flags("--insecure").insecure is True
    assert flags("--insecure", "false").insecure is False


def test_times_are_converted_to_ticks_and_the_election_timeout_is_rounded_up() -> None:
    settings = flags("--tick-ms", "30", "--heartbeat-ms", "100")
    assert (settings.heartbeat_ticks, settings.election_timeout_ticks) == (3, 34)


def test_a_misspelt_setting_is_refused_with_the_name_that_was_probably_meant(
    tmp_path: Path,
) -> None:
    error = refusal(*toml(tmp_path, "quota_byte = 1\n"))
    assert error.expected == "a known setting, such as quota_bytes"


@pytest.mark.parametrize(
    ("more", "key", "expected"),
    [
        (["--node-id", "0"], "node_id", "from 1 to"),
        (["--node-id", "one"], "node_id", "from 1 to"),
        (["--node-id", str((1 << 64) - 2)], "node_id", "from 1 to"),
        (["--data-dir", ""], "data_dir", "a path"),
        (["--sync", "sometimes"], "sync", "one of always, interval, never"),
        (["--insecure", "maybe"], "insecure", "true or false"),
        (["--cluster-id", "0"], "cluster_id", "from 1 to"),
        (["--address", "7001"], "address", "HOST or HOST:PORT"),
        (["--listen", "127.0.0.1:99999"], "listen", "HOST or HOST:PORT"),
        (["--listen", "*"], "listen", "insecure = true"),
        (["--listen", "0.0.0.0:7001"], "listen", "insecure = true"),
        (["--listen", "127.0.0.1:1+0.0.0.0:2+3+4"], "listen", "insecure = true"),
        (["--address", "192.0.2.1"], "address", "insecure = true"),
        (["--members", "unknown.invalid"], "members", "insecure = true"),
        (["--address", "127.0.0.1:1+2+2+4"], "address", "a different port"),
        (["--members", "one=a"], "members", "[ID=]ADDRESS[/ROLE]"),
        (["--members", "a,1=b"], "members", "different ids"),
        (["--members", "a:7001,a:7002"], "members", "tcp://a:7002 is used twice"),
        (["--members", MEMBERS[1]], "node_id", "one of the members (2)"),
        # Otherwise, the node would become a new voter of this cluster.
        (
            ["--election-timeout-ms", "999"],
            "election_timeout_ms",
            "at least 5 * heartbeat_ms = 1000",
        ),
        (["--tick-ms", "201"], "tick_ms", "at most heartbeat_ms = 200"),
        (["--snapshot-bytes", "1"], "snapshot_bytes", "from 65536"),
        (["--no-such-thing", "1"], "command line", "--help"),
        (["--node", "1"], "command line", "--help"),
    ],
)
def test_a_bad_value_is_refused_with_its_key_and_what_is_expected(
    more: list[str], key: str, expected: str
) -> None:
    error = refusal(*more)
    assert error.key == key
    assert expected in error.expected
    assert f"{key} = " in str(error)


def test_a_member_address_to_which_nodes_cannot_connect_is_refused() -> None:
    for unreachable in ("0.0.0.0:7021", "127.0.0.1:0"):
        assert "to connect to" in refusal("--members", f"{MEMBERS[0]},{unreachable}").expected


def test_localhost_counts_as_loopback_and_port_0_can_be_used_repeatedly() -> None:
    binds = flags("--listen", "localhost:0+0+127.0.0.1:0+[::1]:0").binds
    assert binds.peer == binds.client == "tcp://localhost:*"


def test_the_source_of_a_bad_value_is_named(tmp_path: Path) -> None:
    config = toml(tmp_path, "heartbeat_ms = 0\n")
    with pytest.raises(NodeSettingsInvalid, match=r"file .*node\.toml: heartbeat_ms = 0"):
        load([*REQUIRED, *config], {})
    with pytest.raises(NodeSettingsInvalid, match="environment: sync = 'x'"):
        load(REQUIRED, {"METASTORE_SYNC": "x"})
    with pytest.raises(NodeSettingsInvalid, match="flag: sync = 'x'"):
        flags("--sync", "x")


def test_an_unknown_key_is_refused_in_the_file_and_as_a_flag(tmp_path: Path) -> None:
    with pytest.raises(
        NodeSettingsInvalid,
        match=r"file .*: hartbeat_ms = 5: expected a known setting, such as heartbeat_ms",
    ):
        load([*REQUIRED, *toml(tmp_path, "hartbeat_ms = 5\n")], {})
    with pytest.raises(NodeSettingsInvalid, match="hartbeat-ms"):
        flags("--hartbeat-ms", "5")


def test_unknown_environment_variables_are_reported_and_do_not_prevent_the_start() -> None:
    """Kubernetes sets METASTORE_PORT for every service named metastore."""
    variables = {
        "METASTORE_PORT": "tcp://10.96.0.7:7002",
        "METASTORE_ENGINE": "",
        "METASTORE_HEARTBEAT_MS": "50",
        "METASTORE_NO_SUCH": "",
        "METASTORE_ENDPOINTS": "tcp://a:1",
    }
    assert load(REQUIRED, variables) == load(REQUIRED, {"METASTORE_HEARTBEAT_MS": "50"})
    assert unknown_variables(variables) == ["METASTORE_PORT"]


def test_the_error_for_a_url_in_a_setting_does_not_contain_the_token() -> None:
    with pytest.raises(NodeSettingsInvalid, match="metastore://<token>@a") as refused:
        load(REQUIRED, {"METASTORE_JOIN": f"metastore://{'t' * 91}@a,b"})
    assert "ttt" not in repr(refused.value)


def test_a_node_ignores_the_environment_variables_of_the_client() -> None:
    names = ("ENDPOINTS", "URL", "LOCK_KEY")
    variables = {f"METASTORE_{name}": "tcp://a:1" for name in names}
    assert load(REQUIRED, variables) == load(REQUIRED, {})
    assert unknown_variables(variables) == []


def test_every_documented_variable_sets_its_setting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sources, "_parse", lambda source, key, raw: raw)
    monkeypatch.setattr(sources, "complete", lambda settings, origins: settings)
    page = settings_page()
    assert "`METASTORE_DATA_DIR`" in page  # the example from which a reader derives the others
    documented = [f"METASTORE_{name.upper()}" for name in re.findall(r"(?m)^## `(\w+)`", page)]
    settings = load([], {name: f"value of {name}" for name in documented})
    assert [getattr(settings, entry.name) for entry in schema()] == [
        f"value of {name}" for name in documented
    ]
    assert unknown_variables(dict.fromkeys(documented, "x")) == []


@pytest.mark.parametrize("text", ["heartbeat_ms = true", "heartbeat_ms = 1.5", "members = [1]"])
def test_a_value_of_the_wrong_type_in_the_file_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(NodeSettingsInvalid, match="file"):
        load([*REQUIRED, *toml(tmp_path, text)], {})


def test_a_missing_or_broken_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(NodeSettingsInvalid, match="a readable file"):
        flags("--config", str(tmp_path / "absent"))
    with pytest.raises(NodeSettingsInvalid, match="valid TOML"):
        load(toml(tmp_path, "node_id ="), {})
    for text in ("node_id = " + "1" * 5000, "node_id = " + "[" * 5000):
        with pytest.raises(NodeSettingsInvalid, match="valid TOML"):
            load(toml(tmp_path, text), {})
    (tmp_path / "latin").write_bytes(b"# \xff\n")
    with pytest.raises(NodeSettingsInvalid, match="valid TOML"):
        flags("--config", str(tmp_path / "latin"))


def test_a_required_setting_that_is_missing_is_named() -> None:
    with pytest.raises(NodeSettingsInvalid) as caught:
        load([], {"METASTORE_NODE_ID": "1"})
    assert caught.value.key == "data_dir"


def test_the_name_of_the_cluster_is_its_id_unless_it_is_given() -> None:
    def name_of(*flags: str) -> str:
        return load(["--node-id", "1", "--data-dir", "data", *flags], {}).cluster_name

    assert name_of("--cluster-id", "blue") == "blue"
    assert name_of("--cluster-name", "shop", "--cluster-id", "blue") == "shop"
    assert name_of("--cluster-id", "17") == ""


def test_a_cluster_id_can_be_a_number_or_a_text() -> None:
    assert parse_cluster_id("17") == parse_cluster_id(17) == 17
    assert parse_cluster_id("blue") == parse_cluster_id("blue") != parse_cluster_id("green")


def test_the_help_lists_every_setting(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        load(["--help"], {})
    shown = capsys.readouterr().out
    assert caught.value.code == 0
    assert all("--" + entry.name.replace("_", "-") in shown for entry in schema())
    assert "--members ADDRESS,..." in shown
    assert "--join ADDRESS" in shown
    assert "--secret-file PATH" in shown
    assert "--sync always|interval|never" in shown


def test_a_secret_in_place_of_a_flag_is_not_repeated_in_the_error() -> None:
    assert "<secret>" in str(refusal("ab" * 32))


def test_every_setting_is_described_in_whole_sentences() -> None:
    for entry in schema():
        assert entry.metadata["help"].endswith("."), entry.name
        assert not entry.metadata["wrong"] or entry.metadata["wrong"].endswith("."), entry.name


def test_the_settings_page_of_the_documentation_is_current() -> None:
    page = Path(__file__).parents[3] / "docs/operations/settings.md"
    assert page.read_text() == settings_page(), (
        "run: python -m metastore.node.settings.sources > docs/operations/settings.md"
    )


def test_a_member_is_printed_in_the_format_of_the_settings() -> None:
    member = ListedMember(1, "tcp://a:1", "tcp://a:2", "tcp://a:3", "tcp://a:4")
    assert str(member) == "1=a:1"
