"""tests/tests/applications/drivers.rs starts the servers, and writes guide.py."""

import asyncio
import contextlib
import socket
import ssl
import traceback
import urllib.request

import guide
import httpx
import pg8000.native
import requests
from flask import Flask, request
from spin_sdk.wit.imports import spin_postgres_postgres_4_2_0 as spin_postgres

app = Flask(__name__)
app.get("/")(guide.index)

ECHO, ECHO_CA = "https://echo/", "/ca/echo.crt"
# More than one call of the host moves.
LARGE = b"0123456" * 30_000


@contextlib.contextmanager
def fails(kind, text):
    try:
        yield
    except kind as error:
        assert text in str(error), error
    else:
        raise AssertionError("it succeeded")


def has_tls(ssl_context, host="postgres", password="PASSWORD"):
    with pg8000.native.Connection("app", host, "postgres", password=password, ssl_context=ssl_context) as connection:
        return connection.run("select ssl from pg_stat_ssl where pid = pg_backend_pid()")[0][0]


def check_pg8000():
    context = ssl.create_default_context()
    assert [has_tls(False), has_tls(None), has_tls(context)] == [False, True, True]
    with fails(pg8000.native.Error, "password authentication failed"):
        has_tls(False, password="wrong")
    with fails(ssl.SSLCertVerificationError, "not trusted"):
        has_tls(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    with fails(ssl.SSLCertVerificationError, "not valid for name"):
        has_tls(context, "postgres.default")
    context.check_hostname = False
    assert has_tls(context, "postgres.default")


def check_spin_types():
    with spin_postgres.Connection.open("postgres://app:PASSWORD@postgres/postgres") as connection:
        [row] = connection.query("select now(), gen_random_uuid(), 1.5::numeric, '{}'::jsonb", []).rows
    kinds = [type(value).__name__.removeprefix("DbValue_") for value in row]
    assert kinds == ["Datetime", "Uuid", "Decimal", "Jsonb"], row


def check_requests():
    with requests.Session() as session:
        for body in (LARGE, b"again"):
            assert session.post(ECHO, body, verify=ECHO_CA, timeout=60).content == body
    with fails(requests.exceptions.SSLError, "not trusted"):
        requests.get(ECHO)


def check_httpx():
    async def post(verify, bodies):
        async with httpx.AsyncClient(verify=verify, timeout=60) as client:
            responses = await asyncio.gather(*(client.post(ECHO, content=body) for body in bodies))
            assert [response.content for response in responses] == bodies

    context = ssl.create_default_context(cafile=ECHO_CA)
    assert httpx.post(ECHO, content=LARGE, verify=context, timeout=60).content == LARGE
    asyncio.run(post(context, [LARGE, b"beside"]))
    with fails(httpx.ConnectError, "not trusted"):
        asyncio.run(post(True, [b""]))


def check_urllib():
    assert urllib.request.urlopen(ECHO, b"hi", context=ssl.create_default_context(cafile=ECHO_CA)).read() == b"hi"
    with fails(OSError, "TlsCertificateError"):
        urllib.request.urlopen(ECHO)


def check_client_certificate():
    async def quit_redis():
        reader, writer = await asyncio.open_connection("rediss", 6379, ssl=context)
        with contextlib.closing(writer):
            writer.write(b"QUIT\r\n")
            return await reader.read()

    context = ssl.create_default_context(cafile="/ca/redis.crt")
    context.load_cert_chain("/ca/redis.crt", "/ca/redis.key")
    assert asyncio.run(quit_redis()) == b"+OK\r\n"
    with context.wrap_socket(socket.create_connection(("rediss", 6379)), server_hostname="rediss") as connection:
        assert connection.getpeercert()["subjectAltName"] == (("DNS", "rediss"),)
        connection.settimeout(0.01)
        with fails(TimeoutError, "timed out"):
            connection.recv(1)


CLIENTS = {
    "urllib": lambda url: urllib.request.urlopen(url).read(),
    "requests": lambda url: requests.get(url).text,
    "httpx": lambda url: httpx.get(url, timeout=60).text,
    "httpx-async": lambda url: asyncio.run(httpx.AsyncClient(timeout=60).get(url)).text,
}


@app.get("/chain/<client>/<int:left>")
def chain(client, left):
    try:
        return CLIENTS[client](f"http://python/chain/{client}/{left - 1}") if left else request.headers["traceparent"]
    except OSError as error:
        return str(error)


@app.get("/checks")
def names():
    return [name.removeprefix("check_") for name in globals() if name.startswith("check_")]


@app.get("/checks/<name>")
def run(name):
    try:
        globals()[f"check_{name}"]()
    except Exception:
        return traceback.format_exc(), 500
    return "ok"
