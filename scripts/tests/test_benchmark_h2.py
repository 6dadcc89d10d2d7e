"""The benchmark counts only the gRPC calls that have succeeded."""

import shutil
from importlib import import_module

import pytest

from integration import ROOT


@pytest.mark.skipif(not shutil.which("h2load"), reason="h2load is missing")
@pytest.mark.parametrize("system", ["Etcd", "Gateways"])
def test_a_grpc_error_fails_the_measurement(monkeypatch: pytest.MonkeyPatch, system: str) -> None:
    monkeypatch.syspath_prepend(ROOT / "scripts")
    contenders = import_module("benchmark.contenders")
    puts = contenders.Row("puts", "put", clients=4, in_flight=4, is_grpc=True)
    with getattr(contenders, system)() as cluster:
        assert cluster.measure(puts, seconds=2) > 0

        monkeypatch.setattr("benchmark.h2.KEY", b"")  # an invalid key
        with pytest.raises(RuntimeError, match="gRPC status OK"):
            cluster.measure(puts, seconds=2)
