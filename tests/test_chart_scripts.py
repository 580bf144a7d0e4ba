"""The decisions of the chart's shell scripts, on real status output, with the pods, DNS and `sleep` mocked."""

import json
import os
import socket
import subprocess

import pytest

from support.manifests import DEPLOY
from support.node import binary
from support.resp import command

STILL_WAITING = 99
MOCKS = rf"""
has() {{ echo " $1 " | grep -q " $2 "; }}
getent() {{ name=${{2%%.*}}; has "$PODS ready kubernetes" "${{name#piccolo-}}"; }}
sleep() {{ sleeps=$((sleeps + 1)); [ $sleeps -lt 8 ] || exit {STILL_WAITING}; }}
piccolo() {{
  if [ "$1" = node ]; then echo "$3" >>removals; eval "$DURING_REMOVAL"; return; fi
  case $3 in
    unix:*) pod=$PICCOLO_NODE_NAME ;;
    *) pod=${{3%%.*}}; has "$PORTS" "${{3##*:}}" || return 1 ;;
  esac
  case $3 in *:6380) [ -z "$NEEDS_CERTIFICATE" ] || has "$*" --cert || return 1 ;; esac
  has "$PODS" "${{pod#piccolo-}}" || return 1
  case $1 in
    health) has "$READY" "${{pod#piccolo-}}" || return 3 ;;
    status) [ -n "$STATUS" ] && echo "$STATUS" ;;
  esac
}}
"""


def status(count, full=(), stuck=(), shards=((0, 1, 2),), leader="piccolo-0"):
    """A reply to PICCOLO STATUS. Nodes are given by their ordinals, and `shards` has the voters of each."""
    nodes = [{"name": f"piccolo-{it}", "id": f"id{it}", "refuses_writes": it in full} for it in range(count)]
    voters = [[{"name": f"piccolo-{it}", "stuck": it in stuck, "lag": it} for it in shard] for shard in shards]
    shards = [{"shard": number, "leader_name": leader, "voters": it} for number, it in enumerate(voters)]
    return {"cluster": {"state": "ok"}, "nodes": nodes, "shards": shards}


def printed(reply):
    """The output of the real `piccolo status` for that reply."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        words = [binary(), "status", "-u", "{}:{}".format(*server.getsockname())]
        with subprocess.Popen(words, env={}, stdout=subprocess.PIPE, text=True) as process, server.accept()[0] as peer:
            request, body = command("PICCOLO", "STATUS"), json.dumps(reply).encode()
            assert peer.recv(len(request), socket.MSG_WAITALL) == request
            peer.sendall(b"$%d\r\n%s\r\n" % (len(body), body))
            text = process.stdout.read()
    assert process.returncode == 0
    return text


@pytest.fixture
def run(tmp_path):
    """`PODS` and `READY` list ordinals, `PORTS` are open on each pod, and an empty `STATUS` is a failed login."""

    def run(script, **variables):
        text = "".join((DEPLOY / f"helm/scripts/{name}.sh").read_text() for name in ("check-tls", "members", script))
        text = text.replace("/tmp/", "./").replace("/data/", "./")
        env = {"PATH": os.environ["PATH"], "SERVICE": "piccolo", "PEERS": "peers", "PICCOLO_NODE_NAME": "piccolo-2"}
        env |= {"CLIENT_PORT": "6379", "TLS_MODE": "off", "REPLICAS": "3", "CURRENT_REPLICAS": "0"}
        env |= {"PODS": "0 1 2", "READY": "0 1 2", "PORTS": "6379", "STATUS": status(3), **variables}
        env["STATUS"] = env["STATUS"] and printed(env["STATUS"])
        how = {"cwd": tmp_path, "env": env, "capture_output": True, "text": True}
        return subprocess.run(["sh", "-c", MOCKS + text], check=False, **how)

    return run


@pytest.mark.parametrize(
    "variables, waits",
    [
        pytest.param({}, False, id="healthy"),
        pytest.param({"READY": "1 2"}, True, id="peer down"),
        pytest.param({"STATUS": ""}, False, id="no login, healthy"),
        pytest.param({"STATUS": "", "PODS": "1 2"}, True, id="no login, seed pending"),
        pytest.param({"STATUS": "", "PODS": "0 1 2 3"}, True, id="no login, fourth down"),
        pytest.param({"STATUS": "", "PODS": "0 1 2 4", "READY": "0 1 2 4"}, True, id="no login, fourth pending"),
        pytest.param({"STATUS": "", "READY": ""}, False, id="no login, no quorum"),
        pytest.param({"STATUS": status(3, full=[1])}, True, id="peer full"),
        pytest.param({"STATUS": status(3, full=[1, 2])}, False, id="both full"),
        pytest.param({"STATUS": status(11, full=[10])}, False, id="unrelated node full"),
        pytest.param({"STATUS": status(3, stuck=[1])}, True, id="peer stuck"),
        pytest.param({"STATUS": status(4, stuck=[3, 1], shards=[[3], [0, 1, 2]])}, True, id="peer stuck, named second"),
        pytest.param({"STATUS": status(4, stuck=[3], shards=[[3], [0, 1, 2]])}, False, id="unrelated node stuck"),
        pytest.param({"STATUS": status(3, stuck=[1, 2])}, False, id="both stuck"),
        pytest.param({"STATUS": status(3, leader=None), "READY": ""}, False, id="no quorum"),
        pytest.param({"STATUS": status(3, stuck=[2])}, False, id="itself stuck"),
    ],
)
def test_a_pod_waits_while_the_quorum_needs_it(run, variables, waits):
    assert run("pre-stop", **variables).returncode == (STILL_WAITING if waits else 0)


@pytest.mark.parametrize("confirmation", ["0", "4"])
def test_nodes_are_removed_only_if_confirmed(run, tmp_path, confirmation):
    result = run("scale-down", STATUS=status(5), SCALE_DOWN_TO=confirmation)
    assert result.returncode == 1 and "scaleDownTo=3" in result.stderr
    assert run("scale-down", STATUS=status(5), SCALE_DOWN_TO="3").returncode == 0
    assert (tmp_path / "removals").read_text() == "id4\nid3\n"


@pytest.mark.parametrize(
    "variables",
    [{"STATUS": status(4)}, {"STATUS": "", "PODS": "3"}, {"PODS": "", "CURRENT_REPLICAS": "4"}],
    ids=["status", "dns", "statefulset"],
)
def test_an_outage_allows_an_upgrade_but_no_scale_down(run, tmp_path, variables):
    result = run("scale-down", READY="", SCALE_DOWN_TO="3", **variables)
    assert result.returncode == 1 and "cannot remove piccolo-3" in result.stderr
    assert run("scale-down", READY="", REPLICAS="4", **variables).returncode == 0
    assert not (tmp_path / "removals").exists()


def test_only_an_outage_needs_the_number_of_replicas(run):
    result = run("scale-down", PODS="", CURRENT_REPLICAS="")
    assert result.returncode == 1 and "create configmap piccolo-replicas" in result.stderr
    assert run("scale-down", CURRENT_REPLICAS="").returncode == 0


def test_a_deleted_job_starts_no_further_removal(run, tmp_path):
    assert run("scale-down", STATUS=status(5), SCALE_DOWN_TO="3", DURING_REMOVAL="kill $$").returncode == 143
    assert (tmp_path / "removals").read_text() == "id4\n"


@pytest.mark.parametrize("ready", ["0 1 2", ""])
@pytest.mark.parametrize("ports, refused", [("6379", "required"), ("6380", "off"), ("6379 6380", None), ("", None)])
def test_tls_must_pass_through_optional(run, ports, refused, ready):
    for mode in ("off", "optional", "required"):
        result = run("scale-down", PORTS=ports, READY=ready, TLS_MODE=mode)
        assert result.returncode == (mode == refused) == ("tls.mode=optional" in result.stderr)


def test_the_hooks_present_their_client_certificate(run, tmp_path):
    pods = {"PORTS": "6380", "CLIENT_PORT": "6380", "NEEDS_CERTIFICATE": "1", "TLS_MODE": "required"}
    assert run("pre-stop", **pods).returncode == STILL_WAITING
    pods["CLIENT_CERTIFICATE"] = "--cert a --key b"
    assert run("pre-stop", **pods).returncode == 0
    assert run("scale-down", STATUS=status(4), SCALE_DOWN_TO="3", **pods).returncode == 0
    assert (tmp_path / "removals").read_text() == "id3\n"


def test_client_certificates_must_pass_through_optional(run):
    pods = {"PORTS": "6380", "TLS_MODE": "required", "CURRENT_REPLICAS": "3", "PICCOLO_TLS_CLIENT_AUTH": "required"}
    result = run("scale-down", **pods)
    assert result.returncode == 1 and "tls.clientAuth=optional" in result.stderr
    for change in {"PICCOLO_TLS_CLIENT_AUTH": "optional"}, {"HAS_CLIENT_CERTIFICATE": "true"}, {"CURRENT_REPLICAS": "0"}:
        assert run("scale-down", **pods | change).returncode == 0


def test_a_returning_pod_keeps_the_data_of_every_removal(run, tmp_path):
    for content in ("first", "second"):
        (tmp_path / "node-19919").mkdir()
        (tmp_path / "node-19919/identity").write_text(content)
        # A node that is not ready may not know all members.
        for ready in ("", "0"):
            assert run("reuse-volume", PICCOLO_NODE_NAME="piccolo-3", READY=ready).returncode == 0
            assert (tmp_path / "node-19919").exists() == (not ready)
    assert {path.read_text() for path in tmp_path.glob("removed/**/identity")} == {"first", "second"}
