"""A signal handler can raise any exception in a call, as Celery's soft time limit does."""

import sys
from types import FrameType

import pytest

from metastore import Client
from metastore.base import decoding
from metastore.testing import LocalCluster


class TimeLimit(Exception):
    pass


def interrupt_put(client: Client, function: str) -> None:
    def on_call(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name == function:
            raise TimeLimit

    sys.setprofile(on_call)
    try:
        with pytest.raises(TimeLimit):
            client.put("key", "")
    finally:
        sys.setprofile(None)


@pytest.mark.extended
def test_the_program_gets_the_exception_and_the_client_continues() -> None:
    with LocalCluster(1) as cluster:
        client = cluster.client(timeout_s=60)
        client.put("key", "")
        interrupt_put(client, "decode_results")
        interrupt_put(client, "watch")  # of the poll, when the client connects again
        assert client.put("key", "")


def test_the_exception_does_not_pass_for_invalid_data(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise TimeLimit

    monkeypatch.setattr(decoding, "_refuse_extension", interrupt)
    with pytest.raises(TimeLimit):
        decoding.unpack(b"\xd4\x01\x00")
