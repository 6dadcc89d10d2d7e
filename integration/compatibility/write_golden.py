"""Writes the golden files that are missing, and never replaces one.

    python -m integration.compatibility.write_golden

The files are the encodings of each format's current version, the results of the golden log, and the
data of this release.
"""

import io
import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from integration import module_command
from integration.compatibility import golden_log, stored_data
from integration.compatibility.formats import FORMATS, GOLDEN, golden_file
from integration.support.node_processes import NodeProcesses
from metastore import __version__

# Logs contain host names and paths, and no release reads them.
_LEFT_OUT = ("LOG", "node.log")


def sole_node(folder: Path, engine: str) -> NodeProcesses:
    """Returns a cluster of one node with the secret of the golden data. The node is not started."""
    (folder := folder / stored_data.CLUSTER_ID).mkdir()
    secret = stored_data.write_secret(folder / "secret")
    cluster = NodeProcesses(folder, 1, ("--secret-file", str(secret)), engine)
    cluster.client_options = {"secret_file": secret, "timeout_s": 30}
    return cluster


def command(*words: object) -> None:
    subprocess.run([sys.executable, "-m", "metastore", *map(str, words)], check=True)


def _fill(*words: object) -> None:
    subprocess.run([*module_command(stored_data.__name__), *map(str, words)], check=True)


def _archive(directory: Path) -> bytes:
    """Returns an archive, because Git stores neither modes nor empty directories."""

    def cleaned(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return None if Path(member.name).name.startswith(_LEFT_OUT) else member

    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:xz") as archive:
        archive.add(directory, ".", filter=cleaned)
    return data.getvalue()


def _data_directory(folder: Path, engine: str) -> dict[str, bytes]:
    cluster = sole_node(folder, engine)
    endpoint, secret = cluster.endpoint(1), cluster.client_options["secret_file"]
    try:
        cluster.start()
        _fill(stored_data.IN_SNAPSHOT, endpoint, secret)
        command("--endpoints", endpoint, "--secret-file", secret, "backup", folder / "backup")
        _fill(stored_data.IN_LOG, endpoint, secret)
    finally:
        cluster.stop()
    backup = (folder / "backup").read_bytes()
    return {f"{engine}.tar.xz": _archive(cluster.data_dir(1)), "backup": backup}


def _folder(parent: Path) -> dict[str, bytes]:
    folder = parent / "folder"
    try:
        _fill(stored_data.IN_SNAPSHOT, folder)
        command("--dir", folder, "backup", parent / "backup")
        _fill(stored_data.IN_LOG, folder)
    finally:
        command("--dir", folder, "stop")
    return {"folder.tar.xz": _archive(folder)}


def _write(path: Path, data: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    sys.stdout.write(f"wrote {path}\n")


def main() -> None:
    with tempfile.TemporaryDirectory() as temporary:

        def empty() -> Path:
            return Path(tempfile.mkdtemp(dir=temporary))

        for name, format_ in FORMATS.items():
            if not golden_file(name).exists():
                examples = {one.name: one.to_json() for one in format_.examples(empty())}
                _write(golden_file(name), json.dumps(examples, indent=1).encode() + b"\n")
        if not golden_log.RESULTS_FILE.exists():
            _write(golden_log.RESULTS_FILE, golden_log.all_results(empty))
        if not (release := GOLDEN / "data" / __version__).exists():
            files = _data_directory(empty(), "rocksdb") | _data_directory(empty(), "memory")
            for name, data in (files | _folder(empty())).items():
                _write(release / name, data)


if __name__ == "__main__":
    main()
