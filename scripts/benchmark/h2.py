"""Measures etcd with h2load, which sends prepared gRPC messages."""

import base64
import http.client
import json
import re
import subprocess
import tempfile
import urllib.request
from collections.abc import Callable

from benchmark import load
from benchmark.servers import Member
from prometheus_client.parser import text_string_to_metric_families

VALUE = load.VALUE
KEY = load.key_of(0)
# Real clients set a deadline, for which a server needs a timer. h2load can only repeat one value,
# so its header blocks are still cheaper to decode than the changing blocks of etcd's Go client.
DEADLINE = "grpc-timeout: 30S"


def _field(number: int, data: bytes) -> bytes:
    """Returns a length-delimited protobuf field."""
    length, rest = bytearray(), len(data)
    while rest > 127:
        length.append(rest & 127 | 128)
        rest >>= 7
    length.append(rest)
    return bytes((number << 3 | 2,)) + bytes(length) + data


def message(kind: str, value_bytes: int = load.VALUE_BYTES) -> bytes:
    """Returns a gRPC frame: a flag, the length, and the request. The numbers of the protobuf fields
    are key 1 and value 2 in Put, key 1, range_end 2 and limit 3 in Range, and success 2 with
    request_put 2 in Txn."""
    if kind == "put":
        body = _field(1, KEY) + _field(2, b"v" * value_bytes)
    elif kind in ("get", "mixed"):
        body = _field(1, KEY)
    elif kind == "range":
        body = _field(1, KEY) + _field(2, b"bench/l") + b"\x18\xe8\x07"
    else:
        puts = (_field(1, load.key_of(n)) + _field(2, VALUE) for n in range(load.BATCH))
        body = b"".join(_field(2, _field(2, put)) for put in puts)
    return b"\0" + len(body).to_bytes(4, "big") + body


# h2load sends one prepared message to all methods in turn. A message with only a key reads it or
# writes an empty value.
METHODS = {
    "put": ["Put"],
    "batch": ["Txn"],
    "get": ["Range"],
    "range": ["Range"],
    "mixed": ["Put"] + 9 * ["Range"],
}


def run(
    endpoint: str,
    kind: str,
    clients: int,
    in_flight: int,
    seconds: float,
    value_bytes: int = load.VALUE_BYTES,
) -> float:
    """Returns the operations per second of `clients` connections with `in_flight` streams each.
    Raises RuntimeError if a request failed."""
    options = ["-c", str(clients), "-m", str(in_flight), "-D", str(max(1, round(seconds)))]
    ok_before = _count_ok_calls(endpoint)
    with tempfile.NamedTemporaryFile() as file:
        file.write(message(kind, value_bytes))
        file.flush()
        command = ["h2load", "-t", "1", "-d", file.name, *options]
        command += ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        command += ["-H", DEADLINE]
        command += [f"{endpoint}/etcdserverpb.KV/{method}" for method in METHODS[kind]]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    found = re.search(r"finished in [\d.]+\w+, ([\d.]+) req/s", output)
    clean = re.search(r"(\d+) succeeded, 0 failed, 0 errored", output)
    if found is None or clean is None:
        raise RuntimeError(f"h2load gave no clean result:\n{output}")

    # h2load sees only the HTTP status, which is also 200 for a gRPC error. The server's count of
    # errors is of no use, because it includes the calls that h2load abandons when the time is up.
    responses = int(clean.group(1))
    ok_count = _count_ok_calls(endpoint) - ok_before
    if ok_count < responses:
        raise RuntimeError(
            f"only {ok_count} of {responses} responses from {endpoint} had the gRPC status OK; "
            "send the request with etcdctl to see the error"
        )
    return float(found.group(1))


def _count_ok_calls(endpoint: str) -> int:
    """Returns how many calls of the KV service the server has completed without an error."""
    with urllib.request.urlopen(f"{endpoint}/metrics", timeout=30) as response:
        families = text_string_to_metric_families(response.read().decode())
    return sum(
        int(sample.value)
        for family in families
        for sample in family.samples
        if sample.name == "grpc_server_handled_total"
        and sample.labels["grpc_service"] == "etcdserverpb.KV"
        and sample.labels["grpc_code"] == "OK"
    )


def fill(endpoint: str, count: int, key: Callable[[int], bytes]) -> None:
    """Writes `count` keys in order, in transactions of load.BATCH puts."""
    address = endpoint.removeprefix("http://")
    connection = http.client.HTTPConnection(address, timeout=30)
    value = base64.b64encode(VALUE).decode()
    for start in range(0, count, load.BATCH):
        puts = [
            {"request_put": {"key": base64.b64encode(key(n)).decode(), "value": value}}
            for n in range(start, min(count, start + load.BATCH))
        ]
        connection.request("POST", "/v3/kv/txn", json.dumps({"success": puts}))
        answer = connection.getresponse()
        if answer.status != 200:
            raise RuntimeError(f"etcd refused: {answer.read()!r}")
        answer.read()
    connection.close()


def read(endpoint: str) -> None:
    """Performs one linearizable read of one key."""
    key = base64.b64encode(KEY).decode()
    data = json.dumps({"key": key}).encode()
    request = urllib.request.Request(f"{endpoint}/v3/kv/range", data=data)
    with urllib.request.urlopen(request, timeout=30) as response:
        response.read()


def member_or_none(endpoint: str) -> Member | None:
    """Returns the state of a member, or None if it does not reply or knows no leader."""
    request = urllib.request.Request(f"{endpoint}/v3/maintenance/status", data=b"{}")
    try:
        with urllib.request.urlopen(request, timeout=2) as response:
            status = json.load(response)
    except OSError:  # HTTPError and URLError are subclasses
        return None
    if "leader" not in status:
        return None
    is_leader = status["leader"] == status["header"]["member_id"]
    return Member(is_leader, int(status.get("raftAppliedIndex", 0)))
