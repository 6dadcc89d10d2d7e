"""The secret for the traffic between nodes, if etcd's flags request TLS for this traffic.

Used by etcd.py. With https peer URLs and `--peer-auto-tls`, etcd encrypts the traffic but does not
authenticate the members. A secret derived from the token of the cluster does the same.
"""

import hashlib
from collections.abc import Mapping
from pathlib import Path

from metastore.client.command.etcd.etcd_flags import EtcdFlags
from metastore.client.command.etcd.etcd_mapping import Plan
from metastore.transport.encryption.secret import Secret, file_content
from metastore.transport.files.atomic_files import written_aside


def secret_file_or_none(
    flags: EtcdFlags, plan: Plan, directory: Path, environ: Mapping[str, str]
) -> Path | None:
    """Returns the secret file of the nodes, or None if their traffic is not encrypted. Raises
    OSError if the file cannot be written."""
    from metastore.node.storage.identity import PEER_KEYS_FOLDER

    if flags.has_keys:
        if plan.is_encrypted:
            flags.remarks.append(
                "https peer URLs: nodes encrypt with METASTORE_SECRET_FILE, not with TLS"
            )
        return Path(environ["METASTORE_SECRET_FILE"])
    if not plan.is_encrypted:
        return None
    flags.remarks.append(
        "https peer URLs: nodes encrypt with a key that follows from --initial-cluster-token, not "
        "with TLS. As with --peer-auto-tls, this authenticates no member; set "
        "METASTORE_SECRET_FILE for that"
    )
    path = directory / PEER_KEYS_FOLDER / "secret"
    if not path.exists():  # etcd also ignores later changes of the token
        directory.mkdir(0o700, parents=True, exist_ok=True)
        path.parent.mkdir(0o700, exist_ok=True)
        with written_aside(path) as file:
            file.write(file_content([Secret(hashlib.sha256(plan.token.encode()).digest())]))
    return path
