#!/usr/bin/env python3
"""Compiles the .proto files of the etcd API into the one descriptor file that the gateway loads.

    python3 scripts/support/compile_protocol.py

Run this after each change of a .proto file. A test checks that the descriptor file is current.
"""

import sys
from pathlib import Path

import environment

FOLDER = environment.ROOT / "src" / "metastore" / "etcd" / "protocol"
SOURCES = (
    "rpc.proto",
    "lease.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "reflection_v1.proto",
    "reflection_v1alpha.proto",
)


def compile_to(target: Path) -> int:
    """Compiles the .proto files, and returns the exit code of protoc."""
    from grpc_tools import protoc

    arguments = ["protoc", f"-I{FOLDER}", "--include_imports", f"--descriptor_set_out={target}"]
    return int(protoc.main([*arguments, *SOURCES]))


def main() -> int:
    environment.enter(extras=("dev",))
    code = compile_to(FOLDER / "etcd.binpb")
    if code:
        print("error: protoc failed; etcd.binpb may be incomplete", file=sys.stderr)
    return code


if __name__ == "__main__":
    raise SystemExit(main())
