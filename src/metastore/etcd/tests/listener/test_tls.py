"""TLS, client certificates, and certificate files that change while the server runs."""

import asyncio
import logging
import os
import shutil
import ssl
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from integration.support.certificates import Authority
from metastore.base.etcd_options import TlsFilesInvalid
from metastore.base.tls import Tls, TlsFiles
from metastore.etcd.tests.grpc.grpc_serving import LIMIT_S, PUT, status_of
from metastore.etcd.tests.listener.fronting import (
    REQUEST,
    ask_put,
    client_context,
    fronted,
    secure_channel,
)
from metastore.testing.waiting import eventually


@pytest.fixture
def files(authority: Authority, tmp_path: Path) -> TlsFiles:
    cert_file, key_file = authority.issue(tmp_path, "server")
    return TlsFiles(cert_file=cert_file, key_file=key_file)


def with_clients(files: TlsFiles, authority: Authority, *, auth: bool = True) -> TlsFiles:
    return TlsFiles(
        cert_file=files.cert_file,
        key_file=files.key_file,
        trusted_ca_file=authority.file,
        client_cert_auth=auth,
    )


async def served_name(port: int, authority: Path) -> str:
    """Returns the common name of the server certificate on a new connection."""
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context(authority))
    certificate: Any = writer.get_extra_info("peercert")
    writer.close()
    return dict(part[0] for part in certificate["subject"])["commonName"]


async def test_grpc_and_http_are_served_by_tls_on_one_port(
    authority: Authority, files: TlsFiles
) -> None:
    async with fronted(files) as fronted_:
        async with secure_channel(fronted_.target, authority.file) as channel:
            assert await ask_put(channel, bytes(1 << 20)) == 1 << 20
        async with aiohttp.ClientSession() as session:
            context = client_context(authority.file)
            async with session.post(
                f"{fronted_.url}/v3", data=bytes(1 << 20), ssl=context
            ) as reply:
                assert await reply.text() == f"127.0.0.1 /v3 {1 << 20}"
        assert fronted_.echo.callers[0].address.startswith("127.0.0.1:")
        await fronted_.until(lambda: len(fronted_.front._connections) == 0)


@pytest.mark.parametrize(
    ("offered", "agreed"),
    [(["h2"], "h2"), (["http/1.1"], "http/1.1"), (["h2", "http/1.1"], "h2")],
)
async def test_alpn_selects_http2_if_the_client_offers_it(
    authority: Authority, files: TlsFiles, offered: list[str], agreed: str
) -> None:
    """A proxy such as haproxy offers both protocols, and needs HTTP/2 for gRPC."""
    async with fronted(files) as fronted_:
        context = client_context(authority.file)
        context.set_alpn_protocols(offered)
        _, writer = await asyncio.open_connection("127.0.0.1", fronted_.port, ssl=context)
        assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == agreed
        writer.close()


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion")  # the deprecation of old versions
async def test_old_versions_of_tls_are_refused(authority: Authority, files: TlsFiles) -> None:
    async with fronted(files) as fronted_:
        context = client_context(authority.file)
        context.minimum_version = ssl.TLSVersion.TLSv1
        context.maximum_version = ssl.TLSVersion.TLSv1_1
        context.set_ciphers("DEFAULT@SECLEVEL=0")
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await asyncio.open_connection("127.0.0.1", fronted_.port, ssl=context)


@pytest.mark.parametrize("common_names", ["alice", "root,alice"])  # the last one counts
def test_a_client_certificate_identifies_the_caller_only_with_client_cert_auth(
    authority: Authority, files: TlsFiles, tmp_path: Path, common_names: str
) -> None:
    alice = authority.issue(tmp_path, common_names)

    async def ask(tls: TlsFiles) -> str:
        async with fronted(tls) as fronted_:
            async with secure_channel(fronted_.target, authority.file, alice) as channel:
                await ask_put(channel)
            return fronted_.echo.callers[0].certificate_name

    assert asyncio.run(ask(with_clients(files, authority))) == "alice"
    # As in etcd, the certificate is still checked, but its name does not identify the user.
    assert asyncio.run(ask(with_clients(files, authority, auth=False))) == ""


async def test_an_intermediate_authority_can_be_trusted_without_its_root(
    authority: Authority, files: TlsFiles, tmp_path: Path
) -> None:
    intermediate = intermediate_of(authority, tmp_path / "intermediate")
    ann, ben = intermediate.issue(tmp_path, "ann"), authority.issue(tmp_path, "ben")
    async with fronted(with_clients(files, intermediate)) as fronted_:
        async with secure_channel(fronted_.target, authority.file, ann) as channel:
            await ask_put(channel)
        async with secure_channel(fronted_.target, authority.file, ben) as channel:
            call = channel.unary_unary(PUT)(b"", timeout=LIMIT_S)
            assert (await status_of(call))[0] == "UNAVAILABLE"
        assert [caller.certificate_name for caller in fronted_.echo.callers] == ["ann"]


def intermediate_of(root: Authority, folder: Path) -> Authority:
    """Returns an authority that the root has signed. Its `file` contains only its certificate."""
    folder.mkdir()
    found = Authority(folder, "intermediate")
    builder = root._builder(found._name, found._key.public_key()).add_extension(
        x509.BasicConstraints(ca=True, path_length=None), critical=True
    )
    certificate = builder.sign(root._key, hashes.SHA256())
    found.file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    return found


@pytest.mark.parametrize("auth", [True, False])
async def test_clients_without_a_good_certificate_are_refused(
    authority: Authority, files: TlsFiles, tmp_path: Path, auth: bool
) -> None:
    (tmp_path / "other").mkdir()
    stranger = Authority(tmp_path / "other", "somebody else").issue(tmp_path, "mallory")
    async with fronted(with_clients(files, authority, auth=auth)) as fronted_:
        for client in (None, stranger):
            async with secure_channel(fronted_.target, authority.file, client) as channel:
                call = channel.unary_unary(PUT)(b"", timeout=LIMIT_S)
                assert (await status_of(call))[0] == "UNAVAILABLE"
        assert fronted_.echo.callers == []
        await fronted_.until(lambda: len(fronted_.front._connections) == 0)


async def test_plain_text_on_a_tls_port_is_disconnected(files: TlsFiles) -> None:
    async with fronted(files) as fronted_:
        reader, writer = await asyncio.open_connection("127.0.0.1", fronted_.port)
        writer.write(REQUEST)
        async with asyncio.timeout(LIMIT_S):
            assert not (await reader.read(100)).startswith(b"HTTP/1.1 200")
        writer.close()
        await fronted_.until(lambda: len(fronted_.front._connections) == 0)


async def test_a_new_certificate_is_used_without_a_restart(
    authority: Authority, files: TlsFiles, tmp_path: Path
) -> None:
    new = authority.issue(tmp_path, "renewed")
    async with fronted(files) as fronted_:
        channel = secure_channel(fronted_.target, authority.file)
        await ask_put(channel)
        assert await served_name(fronted_.port, authority.file) == "server"
        replace(new, files)
        assert await served_name(fronted_.port, authority.file) == "renewed"
        await ask_put(channel)  # the old connection still works
        await channel.close()


def test_the_old_certificate_stays_in_use_if_the_new_files_are_invalid(
    authority: Authority, files: TlsFiles, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    new = authority.issue(tmp_path, "renewed")

    async def ask() -> None:
        async with fronted(files) as fronted_:
            shutil.copy(new[0], files.cert_file)  # the matching key is still missing
            for _ in range(3):
                assert await served_name(fronted_.port, authority.file) == "server"
            replace(new, files)
            assert await served_name(fronted_.port, authority.file) == "renewed"
            files.cert_file.unlink()
            assert await served_name(fronted_.port, authority.file) == "renewed"

    with caplog.at_level(logging.ERROR, logger="metastore.base.tls"):
        asyncio.run(ask())
    lines = [one.message for one in caplog.records if one.name == "metastore.base.tls"]
    assert len(lines) == 2
    assert str(files.key_file) in lines[0]
    assert f"{files.cert_file}: No such file or directory" in lines[1]


def test_a_change_of_permissions_reloads_the_certificate(files: TlsFiles) -> None:
    """A renewal can copy the new key first, and only then make it readable."""
    tls = Tls(files)
    old = tls.context()
    assert tls.context() is old

    def is_reloaded_after_chmod() -> bool:
        files.key_file.chmod(0o400)  # repeated, because file timestamps are coarse
        return tls.context() is not old

    eventually("the files are reloaded", is_reloaded_after_chmod)


def replace(new: tuple[Path, Path], files: TlsFiles) -> None:
    for source, target in zip(new, (files.cert_file, files.key_file), strict=True):
        shutil.copy(source, target.with_suffix(".new"))
        os.replace(target.with_suffix(".new"), target)


def test_invalid_certificate_and_key_files_are_named_in_the_error(
    authority: Authority, files: TlsFiles, tmp_path: Path
) -> None:
    other = authority.issue(tmp_path, "other")
    sealed = authority.issue(tmp_path, "sealed", b"a password")
    rubbish, missing = tmp_path / "rubbish", tmp_path / "missing"
    rubbish.write_text("no PEM")
    cases = [
        (missing, files.key_file, None, f"{missing}: No such file"),
        (files.cert_file, missing, None, f"{missing}: No such file"),
        (rubbish, files.key_file, None, f"{rubbish}: is not a PEM certificate"),
        (files.cert_file, rubbish, None, f"{rubbish}: is not a PEM private key"),
        (files.cert_file, other[1], None, f"{other[1]}: is not the private key for"),
        (sealed[0], sealed[1], None, f"{sealed[1]}: is not a PEM private key without"),
        (files.cert_file, files.key_file, rubbish, f"{rubbish}: is not a PEM certificate"),
    ]
    for cert_file, key_file, trusted, text in cases:
        tls = TlsFiles(cert_file=cert_file, key_file=key_file, trusted_ca_file=trusted)
        with pytest.raises(TlsFilesInvalid) as caught:
            Tls(tls)
        assert text in str(caught.value)


def test_client_cert_auth_requires_a_trusted_ca_file(files: TlsFiles) -> None:
    tls = TlsFiles(cert_file=files.cert_file, key_file=files.key_file, client_cert_auth=True)
    with pytest.raises(TlsFilesInvalid, match="trusted CA"):
        Tls(tls)
