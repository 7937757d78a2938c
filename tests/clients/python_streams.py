"""The Python client's streams into pods: exec, attach and port-forward. Prints `ok`, or the assertion that failed.

Needs KUBECONFIG, NAMESPACE, and the pods `worker` (which ticks), `copies` (which copies its input) and `web` (which serves on 8080).
"""
import os

from kubernetes import client, config
from kubernetes.client.exceptions import ApiException
from kubernetes.stream import portforward, stream

NAMESPACE = os.environ["NAMESPACE"]
config.load_kube_config()
core = client.CoreV1Api()
DEADLINE = 60


def execute(pod, command, **options):
    settings = {"stdin": False, "stdout": True, "stderr": True, "tty": False} | options
    return stream(core.connect_get_namespaced_pod_exec, pod, NAMESPACE, command=command, **settings)


def exec_returns_output():
    text = execute("worker", ["worker", "primes", "100"])
    assert text == "counting primes below 100\nthere are 25\n", text


def exec_returns_the_exit_code():
    session = execute("worker", ["worker", "exit", "7"], container="main", _preload_content=False)
    session.run_forever(timeout=DEADLINE)
    assert session.returncode == 7, session.returncode
    assert session.read_stderr().startswith("leaving with exit code 7\n")
    fine = execute("worker", ["worker", "primes", "10"], _preload_content=False)
    fine.run_forever(timeout=DEADLINE)
    assert fine.returncode == 0, fine.returncode


def exec_forwards_stdin():
    session = execute("copies", ["copy", "it"], stdin=True, _preload_content=False)
    for line in ("hello", "käse"):
        session.write_stdin(line + "\n")
        echoed = session.readline_stdout(timeout=DEADLINE)
        assert echoed == line, echoed
    # When stdin is closed, the program exits with its argument count.
    session.close_channel(0)
    session.run_forever(timeout=DEADLINE)
    assert session.returncode == 2, session.returncode


def unknown_targets_are_rejected():
    for pod, options, expected in (
        ("worker", {"container": "none"}, "container none is not valid for pod worker"),
        ("nobody", {}, "not found"),
    ):
        try:
            execute(pod, ["x"], **options)
        except ApiException as error:
            assert expected in str(error), error
        else:
            raise AssertionError(f"{pod} was not refused")


def attach_streams_output():
    session = stream(core.connect_get_namespaced_pod_attach, "worker", NAMESPACE, stdout=True, stderr=True,
                     stdin=False, tty=False, _preload_content=False)
    line = session.readline_stdout(timeout=DEADLINE)
    assert line.startswith("tick "), line
    session.close()


def a_port_is_forwarded():
    forward = portforward(core.connect_get_namespaced_pod_portforward, "web", NAMESPACE, ports="8080")
    socket = forward.socket(8080)
    socket.setblocking(True)
    socket.settimeout(DEADLINE)
    socket.sendall(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")
    response = b""
    while chunk := socket.recv(4096):
        response += chunk
    socket.close()
    assert response.startswith(b"HTTP/1.1 200") and b"served by web" in response, response
    assert forward.error(8080) is None, forward.error(8080)


for test in (exec_returns_output, exec_returns_the_exit_code, exec_forwards_stdin,
              unknown_targets_are_rejected, attach_streams_output, a_port_is_forwarded):
    print(test.__name__, flush=True)
    test()
print("ok", flush=True)
