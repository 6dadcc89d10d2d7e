"""The text of tokens and URLs."""

import re

import pytest

from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.tokens import Token, Url, format_url, is_url, parse_url
from metastore.transport.errors import UrlInvalid


def new_token(cluster_keys_count: int = 1) -> Token:
    return Token(new_keys(), tuple(new_keys().public for _ in range(cluster_keys_count)))


@pytest.mark.parametrize("count", [1, 2])
def test_a_url_needs_no_quotes_and_gives_its_parts_back(count: int) -> None:
    token = new_token(count)
    url = format_url(token, ["a", "tcp://b:8001", "c"])
    assert re.fullmatch(r"metastore://[A-Za-z0-9_-]+@a,b:8001,c", url)
    assert parse_url(url + "\n") == Url(token, ("a", "b:8001", "c"))
    assert token.keys.secret not in repr(parse_url(url))


def test_a_url_of_a_cluster_without_a_secret_has_no_token() -> None:
    assert parse_url("metastore://a,[::1]:8001") == Url(None, ("a", "[::1]:8001"))


@pytest.mark.parametrize(
    "form",
    [
        "{token}",
        "{token}@a",
        "tcp://{token}@a",
        "metastore://{token}",
        "metastore://{token}@",
        "metastore://{token}:a",
        "metastore://a@{token}",
        "metastore://{token}x@a",
        "metastore://{short}@a",
        "metastore://{changed}@a",
        "metastore://{token}@a,metastore://{token}@b",
    ],
)
def test_a_damaged_url_is_refused_and_not_quoted(form: str) -> None:
    token = format_url(new_token(), ["a"]).removeprefix("metastore://").removesuffix("@a")
    changed = ("B" if token[0] == "A" else "A") + token[1:]
    text = form.format(token=token, short=token[:-1], changed=changed)
    assert is_url(text)
    with pytest.raises(UrlInvalid) as raised:
        parse_url(text)
    assert token[5:25] not in repr(raised.value)
